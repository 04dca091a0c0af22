"""TLS contexts, and validation of certificate files before the server starts listening."""

import ipaddress
import ssl
import stat
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from shardlift.config.settings import Settings
from shardlift.config.text_files import read_file_or_stdin
from shardlift.errors import UsageError
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.tls.pem import convert_to_pem, load_pem_cas, load_pem_cert_chain, remove_trust_settings

_CERT = "SHARDLIFT_TLS_CERT_FILE"
_KEY = "SHARDLIFT_TLS_KEY_FILE"
_CA = "SHARDLIFT_TLS_CA_FILE"
_EXPIRY_WARNING = timedelta(days=14)
_ANY_ADDRESS = {"0.0.0.0", "::", ""}  # noqa: S104  (only compared, never bound)


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The paths of a server's PEM certificate chain and private key."""

    cert: Path
    key: Path


def get_server_tls_files(settings: Settings) -> TlsFiles | None:
    """Return the configured certificate and key files, or None for plain HTTP. Raises UsageError if only one is set."""
    paths = {_CERT: settings.tls_cert_file, _KEY: settings.tls_key_file}
    if not any(paths.values()):
        return None
    for name, value in paths.items():
        if not value:
            raise UsageError(
                f"TLS requires a certificate and its private key, but {name} is not set",
                field=name,
                value=value,
                remedy=f"set {name} too, or remove the other setting to use plain HTTP",
            )
    return TlsFiles(Path(settings.tls_cert_file), Path(settings.tls_key_file))


def validate_tls_files(files: TlsFiles, host: str, now: datetime) -> tuple[str, ...]:
    """Check a certificate and its key, and return warnings such as imminent expiry. Raises UsageError if unusable."""
    cert = _load_certificate(files.cert)
    key = _load_private_key(files.key)
    if _encode_public_key(cert.public_key()) != _encode_public_key(key.public_key()):
        raise UsageError(
            f"the private key in {files.key} does not match the certificate in {files.cert}",
            field=_KEY,
            value=str(files.key),
            remedy=f"set {_KEY} to the certificate's own key; the server's certificate must come first in its file",
        )
    warnings = []
    if now > cert.not_valid_after_utc:
        warnings.append(
            f"the certificate expired at {cert.not_valid_after_utc:%Y-%m-%d %H:%M} UTC: clients will reject it"
        )
    elif now > cert.not_valid_after_utc - _EXPIRY_WARNING:
        warnings.append(f"the certificate expires at {cert.not_valid_after_utc:%Y-%m-%d %H:%M} UTC")
    if now < cert.not_valid_before_utc:
        warnings.append(f"the certificate is not valid before {cert.not_valid_before_utc:%Y-%m-%d %H:%M} UTC")
    if host not in _ANY_ADDRESS and not _is_valid_for_host(cert, host):
        warnings.append(f"the certificate is not valid for {host}: clients that use this address will reject it")
    if stat.S_IMODE(files.key.stat().st_mode) & 0o007:
        warnings.append(f"the private key is world-readable: chmod 600 {files.key}")
    return tuple(warnings)


def reload_certificate(context: ssl.SSLContext, files: TlsFiles, host: str, now: datetime) -> tuple[str, ...]:
    """Load a renewed certificate for new connections, and return its warnings.

    Raises UsageError like `validate_tls_files`, in which case the old certificate stays in use.
    """
    warnings = validate_tls_files(files, host, now)
    _load_cert_chain(context, files)
    return warnings


def create_server_tls_context(files: TlsFiles) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load_cert_chain(context, files)
    return context


def _load_cert_chain(context: ssl.SSLContext, files: TlsFiles) -> None:
    load_pem_cert_chain(context, convert_to_pem(files.cert.read_bytes()), convert_to_pem(files.key.read_bytes()))


def create_default_tls_context() -> ssl.SSLContext:
    """Create an SSL context that trusts the system CAs.

    By default, Python rejects CAs that lack newer extensions. Many operators' CAs lack them, and the engines accept
    those.
    """
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def create_client_tls_context(settings: Settings) -> ssl.SSLContext:
    """Create the SSL context for Shardlift's own clients, which trust the system CAs and SHARDLIFT_TLS_CA_FILE."""
    context = create_default_tls_context()
    if settings.tls_ca_file:
        path = Path(settings.tls_ca_file)
        try:
            load_pem_cas(context, convert_to_pem(read_file_or_stdin(path, _CA), str(path)))
        except ValueError as error:
            raise _make_certificate_error(path, _CA, error) from None
    return context


def _load_certificate(path: Path) -> x509.Certificate:
    content = read_file_or_stdin(path, _CERT)
    try:
        return x509.load_pem_x509_certificates(remove_trust_settings(convert_to_pem(content, str(path))).encode())[0]
    except (ValueError, IndexError) as error:
        raise _make_certificate_error(path, _CERT, error) from None


def _make_certificate_error(path: Path, field: str, error: Exception) -> UsageError:
    return UsageError(
        f"{path} contains no PEM certificate: {error}",
        field=field,
        value=str(path),
        remedy=f"set {field} to a file that contains -----BEGIN CERTIFICATE-----",
    )


def _load_private_key(path: Path) -> PrivateKeyTypes:
    data = read_file_or_stdin(path, _KEY)
    try:
        return load_pem_private_key(convert_to_pem(data, str(path)).encode(), password=None)
    except TypeError:
        raise UsageError(
            f"the private key in {path} is encrypted, and `shardlift serve` cannot prompt for its password",
            field=_KEY,
            value=str(path),
            remedy=advise(
                "run `{}`, then set {} to plain.pem",
                command("openssl pkey -in {} -out plain.pem && chmod 600 plain.pem", path),
                _KEY,
            ),
        ) from None
    except ValueError:
        raise UsageError(
            f"{path} contains no PEM private key",
            field=_KEY,
            value=str(path),
            remedy=f"set {_KEY} to a file that contains -----BEGIN PRIVATE KEY-----",
        ) from None


def _encode_public_key(key: PublicKeyTypes) -> bytes:
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _is_valid_for_host(cert: x509.Certificate, host: str) -> bool:
    try:
        names = cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return False
    try:
        return ipaddress.ip_address(host) in names.get_values_for_type(x509.IPAddress)
    except ValueError:
        patterns = [name.lower() for name in names.get_values_for_type(x509.DNSName)]
        return host.lower() in patterns or f"*.{host.lower().partition('.')[2]}" in patterns
