"""Tests that shell commands in error messages run unmodified and fix the error."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import NoEncryption, load_pem_private_key, pkcs12

from shardlift.background.audit_export import _append
from shardlift.errors import ShardliftError
from shardlift.hosts.local.users import NodeUser
from shardlift.model.values.addresses import fingerprint
from shardlift.store.encryption import Encryption
from shardlift.system.pem import pem_of
from shardlift.system.tls import TlsFiles, check_files
from tests.support import needs
from tests.support.fake_hosts.certificates import Authority
from tests.support.remedies.reading import commands


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    made = tmp_path / "it's a $name"
    made.mkdir()
    return made


def printed_by(call: Callable[[], object]) -> str:
    with pytest.raises((ShardliftError, ValueError, OSError)) as caught:
        call()
    return commands(f"{caught.value} {getattr(caught.value, 'remedy', '')}")[-1 if "serve" in str(caught.value) else 0]


def run(line: str, folder: Path, typed: str = "\n") -> str:
    """Run a command in bash and return its output.

    The command has no controlling terminal, so that openssl reads passwords from standard input.
    """
    options = {"cwd": folder, "input": typed, "text": True, "timeout": 60, "start_new_session": True}
    return subprocess.run(["/bin/bash", "-ec", line], stdout=subprocess.PIPE, check=True, **options).stdout


def test_a_pkcs12_file_becomes_pem(folder: Path) -> None:
    needs.openssl()
    files, bag = Authority(folder).issue(), folder / "client.p12"
    certificate = x509.load_pem_x509_certificate(files.cert.read_bytes())
    key = load_pem_private_key(files.key.read_bytes(), None)
    bag.write_bytes(pkcs12.serialize_key_and_certificates(b"x", key, certificate, None, NoEncryption()))
    run(printed_by(lambda: pem_of(bag.read_bytes(), str(bag))), folder)
    converted = folder / "client.p12.pem"
    assert x509.load_pem_x509_certificate(pem_of(converted.read_bytes()).encode()) == certificate
    assert "PRIVATE KEY" in converted.read_text()
    assert not converted.stat().st_mode & 0o077


def test_an_encrypted_key_becomes_one_that_the_server_reads(folder: Path) -> None:
    needs.openssl()
    files, now = Authority(folder).issue(password=b"secret"), datetime.now(UTC)
    run(printed_by(lambda: check_files(files, "127.0.0.1", now)), folder, "secret\n")
    assert check_files(TlsFiles(files.cert, folder / "plain.pem"), "127.0.0.1", now) == ()


def test_the_fingerprint_of_openssl_is_understood(folder: Path) -> None:
    needs.openssl()
    file = Authority(folder).issue().cert
    said = run(printed_by(lambda: fingerprint("12:34")).replace("FILE", file.name), folder)
    assert fingerprint(said) == x509.load_pem_x509_certificate(file.read_bytes()).fingerprint(SHA256()).hex()


def test_a_master_key_that_others_can_read_becomes_private(folder: Path) -> None:
    key = folder / "master.key"
    made = Encryption(key).prepare()
    key.chmod(0o644)
    run(printed_by(Encryption(key).prepare), folder)
    assert Encryption(key).prepare() == made


def test_the_folder_of_the_audit_file_becomes_safe(folder: Path) -> None:
    folder.chmod(0o777)
    run(printed_by(lambda: _append(folder / "audit", b"first\n")), folder)
    _append(folder / "audit", b"first\n")
    assert (folder / "audit").read_bytes() == b"first\n"


@pytest.mark.parametrize("closed", ["", "java"], ids=["folder", "file"])
def test_the_user_of_the_engines_reaches_a_file(fast_home: Path, closed: str) -> None:
    stranger = NodeUser("stranger", os.geteuid() + 1, os.getegid() + 1, (), drops=True)
    file = fast_home / "a b" / "java"
    file.parent.mkdir()
    file.touch()
    for path in (fast_home, file.parent, file):
        path.chmod(0o755)
    (file.parent / closed).chmod(0o700)
    run(printed_by(lambda: stranger.require(file, "Java")), fast_home)
    stranger.require(file, "Java")
