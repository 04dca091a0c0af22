"""Tests for reading text, secret and certificate files in the formats that common tools write."""

import base64
import codecs
import json
import ssl
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    load_pem_private_key,
    pkcs7,
    pkcs12,
)

from shardlift.cli.options.credentials import build_cluster_access, build_ssh_credentials
from shardlift.cli.options.tokens import parse_api_key
from shardlift.config.text_files import decode_text, parse_secret
from shardlift.engine.access import create_tls_context
from shardlift.errors import UsageError
from shardlift.model import Access
from shardlift.tls.contexts import create_server_tls_context, validate_tls_files
from shardlift.tls.pem import convert_to_pem
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority

PASSWORD = "geheim-ü"
ENCODED = base64.b64encode(b"id1:key1").decode()
API_KEY_RESPONSE = {"id": "id1", "name": "shardlift", "api_key": "key1"}


@pytest.mark.parametrize(
    "saved",
    [
        PASSWORD.encode(),
        f"{PASSWORD}\n".encode(),
        f"  {PASSWORD} \r\n\r\n".encode(),
        f"{PASSWORD}\r\n".encode("utf-8-sig"),
    ],
)
def test_secret_is_read_without_byte_order_mark_and_white_space(saved: bytes) -> None:
    assert parse_secret(saved, "pw.txt", "--password-file") == PASSWORD


@pytest.mark.parametrize(
    "saved",
    [
        pytest.param(b"", id="empty"),
        pytest.param(b" \r\n", id="blank"),
        pytest.param(codecs.BOM_UTF8, id="only-bom"),
        pytest.param(b"geheim\nfor production\n", id="two-lines"),
        pytest.param("geheim-ü".encode("latin-1"), id="latin-1"),
        pytest.param(codecs.BOM_UTF8 + b"geheim\xfc", id="wrong-bom"),
        pytest.param("geheim\r\n".encode("utf-16"), id="utf-16"),
        pytest.param("geheim".encode("utf-16-le"), id="utf-16-without-bom"),
        pytest.param("пароль".encode("utf-16-le"), id="utf-16-without-bom-or-nul"),
    ],
)
def test_invalid_secret_file_error_does_not_leak_content(saved: bytes, wording) -> None:
    with pytest.raises(UsageError) as error:
        parse_secret(saved, "pw.txt", "--password-file")
    assert error.value.message == wording
    assert "geheim" not in str(error.value.as_dict())


@pytest.mark.parametrize("mark", [b"", codecs.BOM_UTF8])
def test_decoding_error_gives_line_number(mark: bytes) -> None:
    with pytest.raises(ValueError, match="line 2 is not UTF-8"):
        decode_text(mark + "ok = 1\nü = 2\n".encode("latin-1"))


def _build_authorization(**given: str) -> str:
    defaults = dict.fromkeys(
        ("user", "password_file", "api_key_file", "token_file", "client_cert", "ca", "fingerprint")
    )
    return str(build_cluster_access("https://node:9200", insecure=False, **(defaults | given))["authorization"])  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "saved",
    [
        ENCODED,
        "id1:key1",
        json.dumps(API_KEY_RESPONSE | {"encoded": ENCODED}, indent=2),
        json.dumps(API_KEY_RESPONSE),
    ],
)
def test_api_key_is_read_in_all_elasticsearch_formats(tmp_path: Path, saved: str) -> None:
    (tmp_path / "key").write_text(saved, "utf-8-sig")
    assert _build_authorization(api_key_file=str(tmp_path / "key")) == f"ApiKey {ENCODED}"


def test_token_is_read_from_windows_file(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("abc.def\r\n", "utf-8-sig")
    assert _build_authorization(token_file=str(tmp_path / "token")) == "Bearer abc.def"


@pytest.mark.parametrize("saved", ["Bearer abc.def", '"abc.def"', '{"access_token":"abc.def"}'])
def test_token_with_other_text_is_rejected(tmp_path: Path, saved: str, wording) -> None:
    (tmp_path / "token").write_text(saved)
    with pytest.raises(UsageError) as raised:
        _build_authorization(token_file=str(tmp_path / "token"))
    assert raised.value.message == wording


@pytest.mark.parametrize("saved", ["{}", "a key", "ApiKey YTpi", '"YTpi"', "schlüssel", '{"encoded": 7}'])
def test_invalid_api_key_is_rejected(tmp_path: Path, saved: str, wording) -> None:
    (tmp_path / "key").write_text(saved)
    with pytest.raises(UsageError) as raised:
        _build_authorization(api_key_file=str(tmp_path / "key"))
    assert raised.value.message == wording
    assert raised.value.field == "--api-key-file"


def test_deeply_nested_json_is_rejected_as_api_key(tmp_path: Path, wording) -> None:
    (tmp_path / "key").write_text("[" * 100_000)
    with pytest.raises(UsageError) as raised:
        _build_authorization(api_key_file=str(tmp_path / "key"))
    assert raised.value.remedy == wording  # the message depends on how Python's JSON parser fails
    assert raised.value.field == "--api-key-file"


@pytest.mark.parametrize("user", ["ops:s3cret", ":s3cret"])
def test_password_in_user_option_is_rejected_and_not_printed(user: str, wording) -> None:
    with pytest.raises(UsageError) as error:
        _build_authorization(user=user)
    assert error.value.message == wording
    assert error.value.field == "--user"
    assert "s3cret" not in str(error.value.as_dict())


@pytest.mark.parametrize("ssh", ["ops:s3cret@", "ops:s3cret", "ops:s3cret@node-1"])
def test_password_in_ssh_option_is_rejected_and_not_printed(ssh: str, wording) -> None:
    with pytest.raises(UsageError) as error:
        build_ssh_credentials(ssh, None)
    assert error.value.message == wording
    assert error.value.field == "--ssh"
    assert "s3cret" not in str(error.value.as_dict())


def test_quoted_password_triggers_warning(tmp_path: Path, capsys: pytest.CaptureFixture[str], wording) -> None:
    (tmp_path / "pw").write_text('"geheim"\n')
    sent = _build_authorization(user="elastic", password_file=str(tmp_path / "pw"))
    assert base64.b64decode(sent.removeprefix("Basic ")) == b'elastic:"geheim"'
    assert capsys.readouterr().err == wording


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


def test_ca_certificate_is_read_in_all_supported_formats(tmp_path: Path, ca: CertificateAuthority) -> None:
    pem = ca.file.read_text()
    other = tmp_path / "other"
    other.mkdir()
    second = CertificateAuthority(other).file.read_text()
    certificate = x509.load_pem_x509_certificate(pem.encode())
    forms = {
        "a mark": ("\ufeff" + pem).encode(),
        "the output of openssl": f"0 s:CN = test authority\n{pem}".encode(),
        "a comment before it": f"# CA der Firma Müller\n{pem}".encode(),
        "a comment in Latin-1": f"# CA der Firma Müller\n{pem}".encode("latin-1"),
        "Windows": pem.replace("\n", "\r\n").encode("utf-8-sig"),
        "spaces": pem.replace("\n", " \n  ").encode(),
        "DER": certificate.public_bytes(Encoding.DER),
        "PKCS#7": pkcs7.serialize_certificates([certificate], Encoding.DER),
        "PKCS#7 as PEM": pkcs7.serialize_certificates([certificate], Encoding.PEM),
        "one line": pem.replace("\n", " ").encode(),
        "JSON": json.dumps({"ca": pem.replace("\n", "\r\n")}).encode(),
        "an old label": pem.replace("CERTIFICATE", "X509 CERTIFICATE").encode(),
    }
    for label in ("CERTIFICATE", "CMS", "PKCS #7 SIGNED DATA"):
        forms[label] = forms["PKCS#7 as PEM"].replace(b" PKCS7", f" {label}".encode())
    for name, content in forms.items():
        assert convert_to_pem(content) == pem, name
    assert convert_to_pem((pem.rstrip("\n") + second).encode()) == pem + second
    context = create_tls_context(Access(("https://node:9200",), ca_pem=pem.rstrip("\n") + second))
    assert context is not None
    assert len(context.get_ca_certs()) >= 2


def test_large_ca_bundle_is_accepted(tmp_path: Path, ca: CertificateAuthority) -> None:
    bundle = tmp_path / "bundle.crt"
    bundle.write_text(ca.file.read_text() * 400)
    defaults = dict.fromkeys(("user", "password_file", "api_key_file", "token_file", "client_cert", "fingerprint"))
    sent = build_cluster_access("https://node:9200", ca=bundle, insecure=False, **defaults)  # type: ignore[arg-type]
    assert str(sent["ca_pem"]).count("BEGIN CERTIFICATE") == 400


def test_unsupported_certificate_format_suggests_conversion_command(ca: CertificateAuthority, wording) -> None:
    files = ca.issue_certificate()
    certificate = x509.load_pem_x509_certificate(files.cert.read_bytes())
    key = load_pem_private_key(files.key.read_bytes(), None)
    bag = pkcs12.serialize_key_and_certificates(b"x", key, certificate, None, NoEncryption())  # type: ignore[arg-type]
    with pytest.raises(ValueError, match=r"openssl pkcs12 -in client\.p12 -nodes"):
        convert_to_pem(bag, "client.p12")
    with pytest.raises(ValueError, match="-----BEGIN"):
        convert_to_pem(b"hello")
    cert_only = Access(("https://node:9200",), client_pem=files.cert.read_text())
    with pytest.raises(UsageError) as raised:
        create_tls_context(cert_only)
    assert raised.value.message == wording
    both = Access(("https://node:9200",), client_pem=files.cert.read_text() + files.key.read_text())
    assert isinstance(create_tls_context(both), ssl.SSLContext)


def test_server_accepts_concatenated_pem_files_from_windows(ca: CertificateAuthority) -> None:
    files = ca.issue_certificate()
    joined = files.cert.read_text().rstrip("\n") + ca.file.read_text()
    files.cert.write_text(joined.replace("\n", "\r\n"), "utf-8-sig")
    files.key.write_text(files.key.read_text(), "utf-8-sig")
    assert validate_tls_files(files, "127.0.0.1", NOW) == ()
    assert isinstance(create_server_tls_context(files), ssl.SSLContext)


def test_unusable_ca_file_is_explained(ca: CertificateAuthority, wording) -> None:
    pem = ca.file.read_text()
    lines = pem.splitlines(keepends=True)
    for content in (ca.issue_certificate().key.read_text(), "".join(lines[:2] + lines[3:]), pem.replace("MII", "M…")):
        with pytest.raises(UsageError) as raised:
            create_tls_context(Access(("https://node:9200",), ca_pem=content))
        assert raised.value.message == wording
    with pytest.raises(ValueError, match="binary file"):
        convert_to_pem(bytes.fromhex("feedfeed00000002"))  # a Java keystore


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_ca_bundle_with_appended_utf16_is_rejected(ca: CertificateAuthority, encoding: str) -> None:
    with pytest.raises(ValueError, match="UTF-16"):
        convert_to_pem(ca.file.read_bytes() + ca.file.read_text().encode(encoding))


@pytest.mark.parametrize("content", [b"", b"id1:\n", b":", b'{"encoded": ""}', b'{"id": "id1", "api_key": ""}'])
def test_empty_api_key_is_rejected(content: bytes) -> None:
    with pytest.raises(UsageError, match="is empty"):
        parse_api_key(content, "key.txt", "--api-key-file")
