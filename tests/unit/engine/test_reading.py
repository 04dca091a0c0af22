"""Tests for reading text, secret and certificate files in the encodings and formats that common tools write."""

from __future__ import annotations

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

from shardlift.cli.options.login import access_of, ssh_login
from shardlift.config.reading import secret_of, text_of
from shardlift.engine.access import tls_context
from shardlift.errors import UsageError
from shardlift.model import Access
from shardlift.system.pem import pem_of
from shardlift.system.tls import check_files, server_context
from tests.support.fake_hosts.certificates import NOW, Authority

PASSWORD = "geheim-ü"
ENCODED = base64.b64encode(b"id1:key1").decode()
ANSWER = {"id": "id1", "name": "shardlift", "api_key": "key1"}


@pytest.mark.parametrize(
    "saved",
    [
        PASSWORD.encode(),
        f"{PASSWORD}\n".encode(),
        f"  {PASSWORD} \r\n\r\n".encode(),
        f"{PASSWORD}\r\n".encode("utf-8-sig"),
        f"{PASSWORD}\r\n".encode("utf-16"),
        codecs.BOM_UTF16_BE + PASSWORD.encode("utf-16-be"),
        f"{PASSWORD}\r\n".encode("utf-32"),
        b"g\0e\0h\0\r\0\n\0",
        b"\0g\0e\0h",
    ],
)
def test_a_secret_is_the_same_in_every_encoding(saved: bytes) -> None:
    assert secret_of(saved, "pw.txt", "--password-file") in (PASSWORD, "geh")


@pytest.mark.parametrize(
    ("saved", "words"),
    [
        (b"", "pw.txt is empty"),
        (b" \r\n", "pw.txt is empty"),
        (codecs.BOM_UTF8, "pw.txt is empty"),
        (b"geheim\nfor production\n", "pw.txt has 2 lines"),
        ("geheim-ü".encode("latin-1"), "line 1 is not UTF-8"),
        (codecs.BOM_UTF8 + b"geheim\xfc", "the rest is in a different encoding"),
    ],
)
def test_a_file_that_is_no_secret_is_named_and_not_shown(saved: bytes, words: str) -> None:
    with pytest.raises(UsageError, match=words) as error:
        secret_of(saved, "pw.txt", "--password-file")
    assert "geheim" not in str(error.value.as_dict())


def test_only_comments_may_have_another_encoding() -> None:
    text = "# für Köln\nport = 1 # größer\n"
    assert text_of(text.encode("latin-1"), "#") == text
    for wrong in ('name = "Köln"\n', 'name = "#Köln"\n', "größe = 1 # ok\n"):
        with pytest.raises(ValueError, match="line 2 is not UTF-8"):
            text_of(("ok = 1\n" + wrong).encode("latin-1"), "#")


def _login(**given: str) -> str:
    nothing = dict.fromkeys(("user", "password_file", "api_key_file", "token_file", "client_cert", "ca", "fingerprint"))
    return str(access_of("https://node:9200", insecure=False, **(nothing | given))["authorization"])  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "saved",
    [
        ENCODED,
        "id1:key1",
        f"ApiKey {ENCODED}\n",
        f"Authorization: ApiKey {ENCODED}",
        f'"{ENCODED}"',
        json.dumps(ANSWER | {"encoded": ENCODED}, indent=2),
        json.dumps(ANSWER),
    ],
)
def test_an_api_key_is_read_in_each_form_that_elasticsearch_gives(tmp_path: Path, saved: str) -> None:
    (tmp_path / "key").write_text(saved, "utf-8-sig")
    assert _login(api_key_file=str(tmp_path / "key")) == f"ApiKey {ENCODED}"


@pytest.mark.parametrize(
    "saved",
    [
        "abc.def",
        "Bearer abc.def\r\n",
        '{"access_token": "abc.def", "type": "Bearer"}',
        '{"created": true, "token": {"name": "t1", "value": "abc.def"}}',
    ],
)
def test_a_token_is_read_in_each_form_that_elasticsearch_gives(tmp_path: Path, saved: str) -> None:
    (tmp_path / "token").write_text(saved)
    assert _login(token_file=str(tmp_path / "token")) == "Bearer abc.def"


@pytest.mark.parametrize("saved", ["{}", "a key", "schlüssel", '{"encoded": 7}'])
def test_what_is_no_key_is_never_sent(tmp_path: Path, saved: str) -> None:
    (tmp_path / "key").write_text(saved)
    with pytest.raises(UsageError, match="has no usable secret"):
        _login(api_key_file=str(tmp_path / "key"))


def test_deep_json_is_no_key(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("[" * 100_000)
    with pytest.raises(UsageError, match="has no usable secret"):
        _login(api_key_file=str(tmp_path / "key"))


@pytest.mark.parametrize("user", ["ops:s3cret", ":s3cret"])
def test_a_password_behind_the_user_is_refused_and_not_shown(user: str) -> None:
    with pytest.raises(UsageError, match="--user contains a password") as error:
        _login(user=user)
    assert "s3cret" not in str(error.value.as_dict())


@pytest.mark.parametrize("ssh", ["ops:s3cret@", "ops:s3cret", "ops:s3cret@node-1"])
def test_a_password_behind_the_user_of_ssh_is_refused_and_not_shown(ssh: str) -> None:
    with pytest.raises(UsageError, match="--ssh contains a password") as error:
        ssh_login(ssh, None)
    assert "s3cret" not in str(error.value.as_dict())


def test_quotes_around_a_password_are_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "pw").write_text('"geheim"\n')
    sent = _login(user="elastic", password_file=str(tmp_path / "pw"))
    assert base64.b64decode(sent.removeprefix("Basic ")) == b'elastic:"geheim"'
    assert "starts and ends with" in capsys.readouterr().err


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def test_an_authority_is_the_same_in_each_form(tmp_path: Path, authority: Authority) -> None:
    pem = authority.file.read_text()
    other = tmp_path / "other"
    other.mkdir()
    second = Authority(other).file.read_text()
    certificate = x509.load_pem_x509_certificate(pem.encode())
    forms = {
        "a mark": ("\ufeff" + pem).encode(),
        "the output of openssl": f"0 s:CN = test authority\n{pem}".encode(),
        "a comment before it": f"# CA der Firma Müller\n{pem}".encode(),
        "a comment in Latin-1": f"# CA der Firma Müller\n{pem}".encode("latin-1"),
        "Windows": pem.replace("\n", "\r\n").encode("utf-16"),
        "spaces": pem.replace("\n", " \n  ").encode(),
        "DER": certificate.public_bytes(Encoding.DER),
        "PKCS#7": pkcs7.serialize_certificates([certificate], Encoding.DER),
        "PKCS#7 as PEM": pkcs7.serialize_certificates([certificate], Encoding.PEM),
    }
    for name, content in forms.items():
        assert pem_of(content) == pem, name
    assert pem_of((pem.rstrip("\n") + second).encode()) == pem + second
    context = tls_context(Access(("https://node:9200",), ca_pem=pem.rstrip("\n") + second))
    assert context is not None
    assert len(context.get_ca_certs()) >= 2


def test_the_authorities_of_a_system_are_accepted(tmp_path: Path, authority: Authority) -> None:
    bundle = tmp_path / "bundle.crt"
    bundle.write_text(authority.file.read_text() * 400)
    nothing = dict.fromkeys(("user", "password_file", "api_key_file", "token_file", "client_cert", "fingerprint"))
    sent = access_of("https://node:9200", ca=bundle, insecure=False, **nothing)  # type: ignore[arg-type]
    assert str(sent["ca_pem"]).count("BEGIN CERTIFICATE") == 400


def test_other_formats_are_named_with_the_command_that_converts_them(authority: Authority) -> None:
    files = authority.issue()
    certificate = x509.load_pem_x509_certificate(files.cert.read_bytes())
    key = load_pem_private_key(files.key.read_bytes(), None)
    bag = pkcs12.serialize_key_and_certificates(b"x", key, certificate, None, NoEncryption())  # type: ignore[arg-type]
    with pytest.raises(ValueError, match=r"openssl pkcs12 -in client\.p12 -nodes"):
        pem_of(bag, "client.p12")
    with pytest.raises(ValueError, match="no -----BEGIN"):
        pem_of(b"hello")
    alone = Access(("https://node:9200",), client_pem=files.cert.read_text())
    with pytest.raises(UsageError, match="the file has no private key"):
        tls_context(alone)
    both = Access(("https://node:9200",), client_pem=files.cert.read_text() + files.key.read_text())
    assert isinstance(tls_context(both), ssl.SSLContext)


def test_a_server_takes_joined_files_from_windows(authority: Authority) -> None:
    files = authority.issue()
    joined = files.cert.read_text().rstrip("\n") + authority.file.read_text()
    files.cert.write_text(joined.replace("\n", "\r\n"), "utf-8-sig")
    files.key.write_text(files.key.read_text(), "utf-16")
    assert check_files(files, "127.0.0.1", NOW) == ()
    assert isinstance(server_context(files), ssl.SSLContext)
