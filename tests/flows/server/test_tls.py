"""Tests for serving TLS, reloading renewed certificates, and reporting invalid certificate files."""

import signal
import ssl
import tomllib
from datetime import timedelta
from pathlib import Path

import httpx
import pytest
from cryptography import x509

from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.server import serve
from shardlift.tls.contexts import create_client_tls_context, validate_tls_files
from tests.support.api.server_process import run_server_process
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


def fetch_certificate_serial(context: ssl.SSLContext, url: str) -> int:
    """Return the serial number of the server's current certificate."""
    with httpx.Client(verify=context, timeout=60) as client, client.stream("GET", f"{url}/docs") as response:
        assert response.status_code == 200
        der = response.extensions["network_stream"].get_extra_info("ssl_object").getpeercert(True)
        return x509.load_der_x509_certificate(der).serial_number


@pytest.mark.slow
def test_server_serves_tls_and_reloads_certificate_on_sighup(
    fast_home: Path, ca: CertificateAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = ca.issue_certificate()
    monkeypatch.setenv("SHARDLIFT_TLS_CERT_FILE", str(files.cert))
    monkeypatch.setenv("SHARDLIFT_TLS_KEY_FILE", str(files.key))
    context = create_client_tls_context(Settings(home=fast_home, tls_ca_file=str(ca.file)))
    with run_server_process(fast_home) as (process, info):
        url = info["url"]
        assert url.startswith("https://127.0.0.1:")
        profile = tomllib.loads((fast_home / "credentials.toml").read_text())["default"]
        assert profile["url"] == url
        listed = httpx.get(
            f"{url}/v1.0/{profile['project_id']}/clusters",
            headers={"X-Auth-Token": profile["token"]},
            verify=context,
            timeout=60,
        )
        assert listed.json() == {"totalSize": 0, "clusters": []}
        with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
            httpx.get(f"{url}/docs", verify=create_client_tls_context(Settings(home=fast_home)))
        with pytest.raises(httpx.TransportError):
            httpx.get(url.replace("https", "http"))
        before = fetch_certificate_serial(context, url)
        assert process.stderr is not None

        def reload_certificate() -> str:
            process.send_signal(signal.SIGHUP)
            return next(line for line in process.stderr if "certificate_" in line)  # type: ignore[union-attr]

        ca.issue_certificate()
        assert "certificate_renewed" in reload_certificate()
        renewed = fetch_certificate_serial(context, url)
        assert renewed != before
        files.key.write_text("no key")
        assert "certificate_not_renewed" in reload_certificate()
        assert fetch_certificate_serial(context, url) == renewed


@pytest.mark.parametrize(
    ("how", "field"),
    [
        ("no key given", "SHARDLIFT_TLS_KEY_FILE"),
        ("no cert given", "SHARDLIFT_TLS_CERT_FILE"),
        ("cert missing", "SHARDLIFT_TLS_CERT_FILE"),
        ("key missing", "SHARDLIFT_TLS_KEY_FILE"),
        ("cert is a directory", "SHARDLIFT_TLS_CERT_FILE"),
        ("cert is endless", "SHARDLIFT_TLS_CERT_FILE"),
        ("cert is none", "SHARDLIFT_TLS_CERT_FILE"),
        ("key is none", "SHARDLIFT_TLS_KEY_FILE"),
        ("key encrypted", "SHARDLIFT_TLS_KEY_FILE"),
        ("key of another", "SHARDLIFT_TLS_KEY_FILE"),
    ],
)
def test_server_does_not_start_with_invalid_tls_files(
    fast_home: Path, ca: CertificateAuthority, how: str, field: str, wording
) -> None:
    files = ca.issue_certificate(password=b"secret" if how == "key encrypted" else b"")
    cert, key = str(files.cert), str(files.key)
    match how:
        case "no key given":
            key = ""
        case "no cert given":
            cert = ""
        case "cert missing":
            files.cert.unlink()
        case "key missing":
            files.key.unlink()
        case "cert is a directory":
            cert = str(ca.directory)
        case "cert is endless":
            cert = "/dev/zero"
        case "cert is none":
            files.cert.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
        case "key is none":
            files.key.write_text("no key")
        case "key of another":
            key = str(ca.issue_certificate("other").key)
    with pytest.raises(UsageError) as error:
        serve.run(Settings(home=fast_home, port=0, tls_cert_file=cert, tls_key_file=key))
    problem, _, cause = error.value.message.partition(": ")  # the cause comes from the OS or a library
    assert problem == wording
    os_errors = {"cert missing": "No such file", "key missing": "No such file", "cert is a directory": "Is a directory"}
    assert os_errors.get(how, "") in cause
    assert error.value.field == field
    assert error.value.remedy
    assert not (fast_home / "shardlift.db").exists(), "validation precedes any change"


def test_certificate_problems_produce_warnings(ca: CertificateAuthority, wording) -> None:
    assert validate_tls_files(ca.issue_certificate(), "127.0.0.1", NOW) == ()
    assert validate_tls_files(ca.issue_certificate(), "0.0.0.0", NOW) == ()
    assert validate_tls_files(ca.issue_certificate(), "css.example.org", NOW) == ()
    for host in ("127.0.0.2", "example.com", "a.css.example.org"):
        (warning,) = validate_tls_files(ca.issue_certificate(), host, NOW)
        assert host in warning
        assert warning == wording(name=host)
    for case, days in (("expired", -1), ("expiring", 5)):
        (warning,) = validate_tls_files(ca.issue_certificate(until=NOW + timedelta(days=days)), "127.0.0.1", NOW)
        assert warning == wording(name=case)
    (warning,) = validate_tls_files(ca.issue_certificate(), "127.0.0.1", NOW - timedelta(days=2))
    assert warning == wording(name="not-yet-valid")
    files = ca.issue_certificate()
    files.key.chmod(0o644)
    (warning,) = validate_tls_files(files, "127.0.0.1", NOW)
    assert warning == wording(name="readable-key")


def test_unreadable_ca_file_is_reported(fast_home: Path) -> None:
    with pytest.raises(UsageError) as error:
        create_client_tls_context(Settings(home=fast_home, tls_ca_file=str(fast_home / "none.pem")))
    assert error.value.field == "SHARDLIFT_TLS_CA_FILE"
