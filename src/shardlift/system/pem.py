"""Conversion of certificates and keys from common formats: PEM with extra text, concatenated files, DER and PKCS#7."""

from __future__ import annotations

import re
import ssl
from tempfile import NamedTemporaryFile

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from shardlift.config.text_files import decode_text
from shardlift.text.quoting import command

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----((?:(?!-----BEGIN ).)*?)-----END \1-----", re.DOTALL)
_DER = b"\x30"
_PKCS12 = b"\x02\x01\x03"  # the PKCS#12 version field, right after the header


def convert_to_pem(content: bytes, name: str = "FILE") -> str:
    """Return the file content as normalized PEM blocks. Raises ValueError that describes an unsupported format.

    `name`: the file name to use in a suggested conversion command.
    """
    try:
        text = decode_text(content)
    except ValueError:  # PEM blocks are ASCII, and the rest is ignored
        text = content.decode("latin-1")
    blocks = [_normalize_block(*match.groups()) for match in _BLOCK.finditer(text)]
    if not blocks and content.startswith(_DER):  # `openssl s_client -showcerts` output can also start with this byte
        return _convert_der(content, name)
    if not blocks:
        raise ValueError("it has no -----BEGIN CERTIFICATE----- line")
    return "".join(blocks)


def load_pem_cert_chain(context: ssl.SSLContext, pem: str, key: str = "") -> None:
    """Load a PEM certificate and its private key into an SSL context. The key may be included in `pem`.

    Python can read keys only from files, so this uses temporary files that only the current user can open.
    """
    with NamedTemporaryFile("w", suffix=".pem") as cert_file, NamedTemporaryFile("w", suffix=".pem") as key_file:
        cert_file.write(pem)
        cert_file.flush()
        key_file.write(key or pem)
        key_file.flush()
        context.load_cert_chain(cert_file.name, key_file.name, password="")


def _normalize_block(kind: str, body: str) -> str:
    lines = "\n".join(line.strip() for line in body.strip().splitlines())
    if kind == "PKCS7":
        certificates = pkcs7.load_pem_pkcs7_certificates(
            f"-----BEGIN {kind}-----\n{lines}\n-----END {kind}-----\n".encode()
        )
        return "".join(_encode_pem(cert) for cert in certificates)
    return f"-----BEGIN {kind}-----\n{lines}\n-----END {kind}-----\n"


def _convert_der(content: bytes, name: str) -> str:
    try:
        return _encode_pem(x509.load_der_x509_certificate(content))
    except ValueError:
        if _PKCS12 in content[:8]:
            convert = command("openssl pkcs12 -in {} -nodes -out {}", name, f"{name}.pem")
            raise ValueError(f"it is PKCS#12; convert it with `{convert}`") from None
    try:
        return "".join(map(_encode_pem, pkcs7.load_der_pkcs7_certificates(content)))
    except ValueError:
        raise ValueError("it is binary, but not a certificate") from None


def _encode_pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(Encoding.PEM).decode()
