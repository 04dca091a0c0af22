"""Tests for serving TLS, reloading renewed certificates, and reporting invalid certificate files."""

from __future__ import annotations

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
from shardlift.system.tls import check_files, client_context
from tests.support.api.server_process import serving
from tests.support.fake_hosts.certificates import NOW, Authority


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def serial(context: ssl.SSLContext, url: str) -> int:
    """Return the serial number of the server's current certificate."""
    with httpx.Client(verify=context) as client, client.stream("GET", f"{url}/docs") as answer:
        assert answer.status_code == 200
        shown = answer.extensions["network_stream"].get_extra_info("ssl_object").getpeercert(True)
        return x509.load_der_x509_certificate(shown).serial_number


def test_a_server_speaks_tls_and_takes_renewed_files(
    fast_home: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = authority.issue()
    monkeypatch.setenv("SHARDLIFT_TLS_CERT_FILE", str(files.cert))
    monkeypatch.setenv("SHARDLIFT_TLS_KEY_FILE", str(files.key))
    ours = client_context(Settings(home=fast_home, tls_ca_file=str(authority.file)))
    with serving(fast_home) as (process, answer):
        url = answer["url"]
        assert url.startswith("https://127.0.0.1:")
        profile = tomllib.loads((fast_home / "credentials.toml").read_text())["default"]
        assert profile["url"] == url
        listed = httpx.get(
            f"{url}/v1.0/{profile['project_id']}/clusters", headers={"X-Auth-Token": profile["token"]}, verify=ours
        )
        assert listed.json() == {"totalSize": 0, "clusters": []}
        with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
            httpx.get(f"{url}/docs", verify=client_context(Settings(home=fast_home)))
        with pytest.raises(httpx.TransportError):
            httpx.get(url.replace("https", "http"))
        before = serial(ours, url)
        assert process.stderr is not None

        def renew() -> str:
            process.send_signal(signal.SIGHUP)
            return next(line for line in process.stderr if "certificate_" in line)  # type: ignore[union-attr]

        authority.issue()
        assert "certificate_renewed" in renew()
        renewed = serial(ours, url)
        assert renewed != before
        files.key.write_text("no key")
        assert "certificate_not_renewed" in renew()
        assert serial(ours, url) == renewed


@pytest.mark.parametrize(
    ("how", "field", "words"),
    [
        ("no key given", "SHARDLIFT_TLS_KEY_FILE", "is not set"),
        ("no cert given", "SHARDLIFT_TLS_CERT_FILE", "is not set"),
        ("cert missing", "SHARDLIFT_TLS_CERT_FILE", "No such file"),
        ("key missing", "SHARDLIFT_TLS_KEY_FILE", "No such file"),
        ("cert is a folder", "SHARDLIFT_TLS_CERT_FILE", "Is a directory"),
        ("cert is endless", "SHARDLIFT_TLS_CERT_FILE", "larger than 1048576 bytes"),
        ("cert is none", "SHARDLIFT_TLS_CERT_FILE", "no PEM certificate"),
        ("key is none", "SHARDLIFT_TLS_KEY_FILE", "no PEM private key"),
        ("key encrypted", "SHARDLIFT_TLS_KEY_FILE", "is encrypted"),
        ("key of another", "SHARDLIFT_TLS_KEY_FILE", "does not match the certificate"),
    ],
)
def test_the_server_does_not_start_with_wrong_files(
    fast_home: Path, authority: Authority, how: str, field: str, words: str
) -> None:
    files = authority.issue(password=b"secret" if how == "key encrypted" else b"")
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
        case "cert is a folder":
            cert = str(authority.folder)
        case "cert is endless":
            cert = "/dev/zero"
        case "cert is none":
            files.cert.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
        case "key is none":
            files.key.write_text("no key")
        case "key of another":
            key = str(authority.issue("other").key)
    with pytest.raises(UsageError, match=words) as error:
        serve.run(Settings(home=fast_home, port=0, tls_cert_file=cert, tls_key_file=key))
    assert error.value.field == field
    assert error.value.remedy
    assert not (fast_home / "shardlift.db").exists(), "the error comes before anything else"


def test_a_certificate_that_may_not_work_is_a_warning(authority: Authority) -> None:
    assert check_files(authority.issue(), "127.0.0.1", NOW) == ()
    assert check_files(authority.issue(), "0.0.0.0", NOW) == ()
    assert check_files(authority.issue(), "css.example.org", NOW) == ()
    for host in ("127.0.0.2", "example.com", "a.css.example.org"):
        assert "is not valid for" in check_files(authority.issue(), host, NOW)[0]
    assert "expired at" in check_files(authority.issue(until=NOW - timedelta(days=1)), "127.0.0.1", NOW)[0]
    assert "expires at" in check_files(authority.issue(until=NOW + timedelta(days=5)), "127.0.0.1", NOW)[0]
    assert "not valid before" in check_files(authority.issue(), "127.0.0.1", NOW - timedelta(days=2))[0]
    files = authority.issue()
    files.key.chmod(0o644)
    assert "the private key is world-readable" in check_files(files, "127.0.0.1", NOW)[0]


def test_an_authority_that_cannot_be_read_is_named(fast_home: Path) -> None:
    with pytest.raises(UsageError) as error:
        client_context(Settings(home=fast_home, tls_ca_file=str(fast_home / "none.pem")))
    assert error.value.field == "SHARDLIFT_TLS_CA_FILE"
