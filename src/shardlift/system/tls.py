"""TLS contexts, and validation of certificate files before the server starts listening."""

from __future__ import annotations

import ipaddress
import ssl
import stat
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from shardlift.config.reading import content_of
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.system.pem import pem_of, present
from shardlift.text.printed import command

_CERT = "SHARDLIFT_TLS_CERT_FILE"
_KEY = "SHARDLIFT_TLS_KEY_FILE"
_CA = "SHARDLIFT_TLS_CA_FILE"
_SOON = timedelta(days=14)
_ANY_ADDRESS = {"0.0.0.0", "::", ""}  # noqa: S104  (only compared, never bound)


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The paths of a server's PEM certificate chain and private key."""

    cert: Path
    key: Path


def server_files(settings: Settings) -> TlsFiles | None:
    """Return the configured certificate and key files, or None for plain HTTP. Raises UsageError if only one is set."""
    given = {_CERT: settings.tls_cert_file, _KEY: settings.tls_key_file}
    if not any(given.values()):
        return None
    for name, value in given.items():
        if not value:
            raise UsageError(
                f"TLS requires a certificate and its private key, but {name} is not set",
                field=name,
                value=value,
                remedy=f"set {name} too, or remove the other setting to use plain HTTP",
            )
    return TlsFiles(Path(settings.tls_cert_file), Path(settings.tls_key_file))


def check_files(files: TlsFiles, host: str, now: datetime) -> tuple[str, ...]:
    """Check a certificate and its key, and return warnings such as imminent expiry. Raises UsageError if unusable."""
    cert = _certificate(files.cert)
    key = _private_key(files.key)
    if _public(cert.public_key()) != _public(key.public_key()):
        raise UsageError(
            f"the private key in {files.key} does not match the certificate in {files.cert}",
            field=_KEY,
            value=str(files.key),
            remedy=f"set {_KEY} to the certificate's own key; the server's certificate must come first in its file",
        )
    doubts = []
    if now > cert.not_valid_after_utc:
        doubts.append(
            f"the certificate expired at {cert.not_valid_after_utc:%Y-%m-%d %H:%M} UTC: clients will reject it"
        )
    elif now > cert.not_valid_after_utc - _SOON:
        doubts.append(f"the certificate expires at {cert.not_valid_after_utc:%Y-%m-%d %H:%M} UTC")
    if now < cert.not_valid_before_utc:
        doubts.append(f"the certificate is not valid before {cert.not_valid_before_utc:%Y-%m-%d %H:%M} UTC")
    if host not in _ANY_ADDRESS and not _covers(cert, host):
        doubts.append(f"the certificate is not valid for {host}: clients that use this address will reject it")
    if stat.S_IMODE(files.key.stat().st_mode) & 0o007:
        doubts.append(f"the private key is world-readable: chmod 600 {files.key}")
    return tuple(doubts)


def reload(context: ssl.SSLContext, files: TlsFiles, host: str, now: datetime) -> tuple[str, ...]:
    """Load a renewed certificate for new connections, and return its warnings.

    Raises UsageError like `check_files`, in which case the old certificate stays in use.
    """
    doubts = check_files(files, host, now)
    _load(context, files)
    return doubts


def server_context(files: TlsFiles) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load(context, files)
    return context


def _load(context: ssl.SSLContext, files: TlsFiles) -> None:
    present(context, pem_of(files.cert.read_bytes()), pem_of(files.key.read_bytes()))


def default_context() -> ssl.SSLContext:
    """Create an SSL context that trusts the system CAs and behaves the same on every Python version.

    Since 3.13, Python rejects CAs that lack newer extensions. Many operators' CAs lack them, and the engines accept
    those.
    """
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def client_context(settings: Settings) -> ssl.SSLContext:
    """Create the SSL context for Shardlift's own clients, which trust the system CAs and SHARDLIFT_TLS_CA_FILE."""
    context = default_context()
    if settings.tls_ca_file:
        path = Path(settings.tls_ca_file)
        _certificate(path, _CA)
        context.load_verify_locations(cadata=pem_of(path.read_bytes()))
    return context


def _certificate(path: Path, field: str = _CERT) -> x509.Certificate:
    content = content_of(path, field)
    try:
        return x509.load_pem_x509_certificates(pem_of(content, str(path)).encode())[0]
    except (ValueError, IndexError) as error:
        raise UsageError(
            f"{path} contains no PEM certificate: {error}",
            field=field,
            value=str(path),
            remedy=f"set {field} to a file that contains -----BEGIN CERTIFICATE-----",
        ) from None


def _private_key(path: Path) -> PrivateKeyTypes:
    data = content_of(path, _KEY)
    try:
        return load_pem_private_key(pem_of(data, str(path)).encode(), password=None)
    except TypeError:
        raise UsageError(
            f"the private key in {path} is encrypted, and `shardlift serve` cannot prompt for its password",
            field=_KEY,
            value=str(path),
            remedy=f"run `{command('openssl pkey -in {} -out plain.pem && chmod 600 plain.pem', path)}`, then "
            f"set {_KEY} to plain.pem",
        ) from None
    except ValueError:
        raise UsageError(
            f"{path} contains no PEM private key",
            field=_KEY,
            value=str(path),
            remedy=f"set {_KEY} to a file that contains -----BEGIN PRIVATE KEY-----",
        ) from None


def _public(key: PublicKeyTypes) -> bytes:
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _covers(cert: x509.Certificate, host: str) -> bool:
    try:
        names = cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return False
    try:
        return ipaddress.ip_address(host) in names.get_values_for_type(x509.IPAddress)
    except ValueError:
        patterns = [name.lower() for name in names.get_values_for_type(x509.DNSName)]
        return host.lower() in patterns or f"*.{host.lower().partition('.')[2]}" in patterns
