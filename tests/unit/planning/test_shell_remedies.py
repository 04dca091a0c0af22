"""Tests that shell commands in error messages run unmodified and fix the error."""

import os
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import NoEncryption, load_pem_private_key, pkcs12

from shardlift.background.audit_export import _append_to_file
from shardlift.errors import ShardliftError
from shardlift.hosts.local.users import NodeUser
from shardlift.model.values.addresses import parse_fingerprint
from shardlift.store.encryption import Encryption
from shardlift.tls.contexts import TlsFiles, validate_tls_files
from shardlift.tls.pem import convert_to_pem
from tests.support import needs
from tests.support.fake_hosts.certificates import CertificateAuthority
from tests.support.remedies.remedy_parser import extract_shell_commands


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    directory = tmp_path / "it's a $name"
    directory.mkdir()
    return directory


def capture_remedy_command(call: Callable[[], object]) -> str:
    with pytest.raises((ShardliftError, ValueError, OSError)) as caught:
        call()
    return extract_shell_commands(f"{caught.value} {getattr(caught.value, 'remedy', '')}")[
        -1 if "serve" in str(caught.value) else 0
    ]


def run_shell_command(line: str, directory: Path, typed: str = "\n") -> str:
    """Run a command in bash and return its output.

    The command has no controlling terminal, so that openssl reads passwords from standard input.
    """
    options = {"cwd": directory, "input": typed, "text": True, "timeout": 60, "start_new_session": True}
    return subprocess.run(["/bin/bash", "-ec", line], stdout=subprocess.PIPE, check=True, **options).stdout


@pytest.mark.slow
def test_remedy_converts_pkcs12_file_to_pem(directory: Path) -> None:
    needs.openssl()
    files, bundle = CertificateAuthority(directory).issue_certificate(), directory / "client.p12"
    certificate = x509.load_pem_x509_certificate(files.cert.read_bytes())
    key = load_pem_private_key(files.key.read_bytes(), None)
    bundle.write_bytes(pkcs12.serialize_key_and_certificates(b"x", key, certificate, None, NoEncryption()))
    run_shell_command(capture_remedy_command(lambda: convert_to_pem(bundle.read_bytes(), str(bundle))), directory)
    converted = directory / "client.p12.pem"
    assert x509.load_pem_x509_certificate(convert_to_pem(converted.read_bytes()).encode()) == certificate
    assert "PRIVATE KEY" in converted.read_text()
    assert not converted.stat().st_mode & 0o077


@pytest.mark.slow
def test_remedy_decrypts_private_key_for_server(directory: Path) -> None:
    needs.openssl()
    files, now = CertificateAuthority(directory).issue_certificate(password=b"secret"), datetime.now(UTC)
    run_shell_command(
        capture_remedy_command(lambda: validate_tls_files(files, "127.0.0.1", now)), directory, "secret\n"
    )
    assert validate_tls_files(TlsFiles(files.cert, directory / "plain.pem"), "127.0.0.1", now) == ()


@pytest.mark.slow
def test_openssl_fingerprint_output_is_parsed(directory: Path) -> None:
    needs.openssl()
    file = CertificateAuthority(directory).issue_certificate().cert
    output = run_shell_command(
        capture_remedy_command(lambda: parse_fingerprint("12:34")).replace("FILE", file.name), directory
    )
    assert parse_fingerprint(output) == x509.load_pem_x509_certificate(file.read_bytes()).fingerprint(SHA256()).hex()


def test_remedy_fixes_master_key_permissions(directory: Path) -> None:
    key = directory / "master.key"
    original = Encryption(key).prepare()
    key.chmod(0o644)
    run_shell_command(capture_remedy_command(Encryption(key).prepare), directory)
    assert Encryption(key).prepare() == original


def test_remedy_fixes_audit_directory_permissions(directory: Path) -> None:
    directory.chmod(0o777)
    run_shell_command(capture_remedy_command(lambda: _append_to_file(directory / "audit", b"first\n")), directory)
    _append_to_file(directory / "audit", b"first\n")
    assert (directory / "audit").read_bytes() == b"first\n"


@pytest.mark.parametrize("closed", ["", "java"], ids=["directory", "file"])
def test_remedy_grants_engine_user_access_to_file(fast_home: Path, closed: str) -> None:
    engine_user = NodeUser("stranger", os.geteuid() + 1, os.getegid() + 1, (), drops_privileges=True)
    file = fast_home / "a b" / "java"
    file.parent.mkdir()
    file.touch()
    for path in (fast_home, file.parent, file):
        path.chmod(0o755)
    (file.parent / closed).chmod(0o700)
    run_shell_command(capture_remedy_command(lambda: engine_user.require_access(file, "Java")), fast_home)
    engine_user.require_access(file, "Java")
