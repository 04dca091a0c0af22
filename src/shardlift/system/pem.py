"""Conversion of certificates and keys from common formats: PEM with extra text, concatenated files, DER and PKCS#7."""

from __future__ import annotations

import re
import ssl
from tempfile import NamedTemporaryFile

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from shardlift.config.reading import text_of
from shardlift.text.printed import command

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----((?:(?!-----BEGIN ).)*?)-----END \1-----", re.DOTALL)
_DER = b"\x30"
_PKCS12 = b"\x02\x01\x03"  # the PKCS#12 version field, right after the header


def pem_of(content: bytes, name: str = "FILE") -> str:
    """Return the file content as normalized PEM blocks. Raises ValueError that describes an unsupported format.

    `name`: the file name to use in a suggested conversion command.
    """
    try:
        text = text_of(content)
    except ValueError:  # PEM blocks are ASCII, and the rest is ignored
        text = content.decode("latin-1")
    blocks = [_block(*found.groups()) for found in _BLOCK.finditer(text)]
    if not blocks and content.startswith(_DER):  # `openssl s_client -showcerts` output can also start with this byte
        return _from_der(content, name)
    if not blocks:
        raise ValueError("it has no -----BEGIN CERTIFICATE----- line")
    return "".join(blocks)


def present(context: ssl.SSLContext, pem: str, key: str = "") -> None:
    """Load a PEM certificate and its private key into an SSL context. The key may be included in `pem`.

    Python can read keys only from files, so this uses temporary files that only the current user can open.
    """
    with NamedTemporaryFile("w", suffix=".pem") as shown, NamedTemporaryFile("w", suffix=".pem") as private:
        shown.write(pem)
        shown.flush()
        private.write(key or pem)
        private.flush()
        context.load_cert_chain(shown.name, private.name, password="")


def _block(kind: str, body: str) -> str:
    lines = "\n".join(line.strip() for line in body.strip().splitlines())
    if kind == "PKCS7":
        found = pkcs7.load_pem_pkcs7_certificates(f"-----BEGIN {kind}-----\n{lines}\n-----END {kind}-----\n".encode())
        return "".join(_as_pem(one) for one in found)
    return f"-----BEGIN {kind}-----\n{lines}\n-----END {kind}-----\n"


def _from_der(content: bytes, name: str) -> str:
    try:
        return _as_pem(x509.load_der_x509_certificate(content))
    except ValueError:
        if _PKCS12 in content[:8]:
            how = command("openssl pkcs12 -in {} -nodes -out {}", name, f"{name}.pem")
            raise ValueError(f"it is PKCS#12; convert it with `{how}`") from None
    try:
        return "".join(map(_as_pem, pkcs7.load_der_pkcs7_certificates(content)))
    except ValueError:
        raise ValueError("it is binary, but not a certificate") from None


def _as_pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(Encoding.PEM).decode()
