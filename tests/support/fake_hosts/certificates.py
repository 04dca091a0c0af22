"""A certificate authority for tests."""

import ssl
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from shardlift.tls.contexts import TlsFiles

NOW = datetime.now(UTC)
_USES = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])


@dataclass
class CertificateAuthority:
    """A test CA that writes its own certificate to ca.pem and issued certificates to the same directory."""

    directory: Path

    def __post_init__(self) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = _make_x509_name("test authority")
        cert = self._make_certificate_builder(self.name, self.key, NOW + timedelta(days=365))
        cert = cert.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        self.file = self.directory / "ca.pem"
        self.file.write_bytes(cert.sign(self.key, SHA256()).public_bytes(Encoding.PEM))

    def issue_certificate(
        self,
        prefix: str = "server",
        until: datetime = NOW + timedelta(days=90),
        password: bytes = b"",
        address: str | None = "127.0.0.1",
        *,
        name: str = "*.example.org",
    ) -> TlsFiles:
        """Issue a certificate for the given IP address and DNS name."""
        key = ec.generate_private_key(ec.SECP256R1())
        addresses = [x509.IPAddress(ip_address(address))] if address else []
        names = x509.SubjectAlternativeName([*addresses, x509.DNSName(name)])
        builder = self._make_certificate_builder(_make_x509_name(prefix), key, until).add_extension(
            names, critical=False
        )
        cert = builder.add_extension(_USES, critical=False).sign(self.key, SHA256())
        files = TlsFiles(self.directory / f"{prefix}.pem", self.directory / f"{prefix}.key")
        files.cert.write_bytes(cert.public_bytes(Encoding.PEM))
        encryption = BestAvailableEncryption(password) if password else NoEncryption()
        files.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption))
        files.key.chmod(0o600)
        return files

    def _make_certificate_builder(
        self, name: x509.Name, key: ec.EllipticCurvePrivateKey, until: datetime
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self.name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(min(NOW, until) - timedelta(days=1))
            .not_valid_after(until)
        )


def make_client_ssl_context(ca_file: Path) -> ssl.SSLContext:
    """Return a client SSL context that trusts the given CA on every Python version."""
    context = ssl.create_default_context(cafile=ca_file)  # without the system's CAs, which are slow to load
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _make_x509_name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
