"""Conversion of certificates and keys from common formats: PEM with extra text, concatenated files, DER and PKCS#7."""

import base64
import re
import ssl
from contextlib import suppress
from tempfile import NamedTemporaryFile

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from shardlift.config.text_files import decode_text
from shardlift.messages.quoting import command

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 #]+)-----((?:(?!-----BEGIN ).)*?)-----END \1-----", re.DOTALL)
_DER = b"\x30"
_SIGNED_DATA = bytes.fromhex("06092a864886f70d010702")  # the content type of PKCS#7, right after the header
_TRUSTED = "TRUSTED CERTIFICATE"  # OpenSSL's format: a certificate, followed by its trusted and rejected uses
_CERTIFICATE_LABELS = {"CERTIFICATE", "X509 CERTIFICATE", "PKCS7", "PKCS #7 SIGNED DATA", "CMS"}
_LINE_LENGTH = 64


def convert_to_pem(content: bytes, name: str = "FILE") -> str:
    """Return the file content as normalized PEM blocks. Raises ValueError that describes an unsupported format.

    `name`: the file name to use in a suggested conversion command.
    """
    if content.startswith(_DER) and b"-----BEGIN " not in content:  # the text around PEM can also start with this byte
        return _convert_der(content, name)
    text = decode_text(content, "replace")  # PEM blocks are ASCII, and the rest is ignored
    blocks = [_normalize_block(*match.groups()) for match in _BLOCK.finditer(text)]
    if not blocks:
        raise ValueError("it has no -----BEGIN CERTIFICATE----- line")
    return "".join(blocks)


def load_pem_cas(context: ssl.SSLContext, pem: str) -> None:
    """Trust the certificates in normalized PEM. Raises ValueError if it has none, or an invalid one."""
    blocks = list(_BLOCK.finditer(pem))
    certificates = "".join(f"{block[0]}\n" for block in blocks if block[1] in {"CERTIFICATE", _TRUSTED})
    if not certificates:
        raise ValueError(f"it contains only {', '.join(sorted({block[1] for block in blocks})) or 'an empty bundle'}")
    try:
        if _TRUSTED not in certificates:
            context.load_verify_locations(cadata=certificates)
            return
        # OpenSSL reads trust settings only from a file. They must apply, because a bundle can list a CA to reject it.
        with NamedTemporaryFile("w", suffix=".pem") as file:
            file.write(certificates)
            file.flush()
            context.load_verify_locations(file.name)
    except ssl.SSLError:
        raise ValueError("one of its certificates is corrupt") from None


def remove_trust_settings(pem: str) -> str:
    """Convert the trusted certificates in normalized PEM to plain ones. Never trust the result as a list of CAs."""

    def convert(block: re.Match[str]) -> str:
        if block[1] != _TRUSTED:
            return block[0]
        der = base64.b64decode(block[2])
        header_bytes = 2 + (int.from_bytes(der[1:2]) & 0x7F)  # a certificate's length needs DER's long form
        return ssl.DER_cert_to_PEM_cert(der[: header_bytes + int.from_bytes(der[2:header_bytes])]).rstrip()

    return _BLOCK.sub(convert, pem)


def load_pem_cert_chain(context: ssl.SSLContext, pem: str, key: str = "") -> None:
    """Load a PEM certificate and its private key into an SSL context. The key may be included in `pem`.

    Python can read keys only from files, so this uses temporary files that only the current user can open.
    """
    with NamedTemporaryFile("w", suffix=".pem") as cert_file, NamedTemporaryFile("w", suffix=".pem") as key_file:
        cert_file.write(remove_trust_settings(pem))
        cert_file.flush()
        key_file.write(key or pem)
        key_file.flush()
        context.load_cert_chain(cert_file.name, key_file.name, password="")


def _normalize_block(kind: str, body: str) -> str:
    body = body.replace("\\r", "").replace("\\n", "\n")  # the API stores PEM as sent, also with JSON's escapes
    if "Proc-Type:" in body:  # the headers of an encrypted key
        lines = [line.strip() for line in body.strip().splitlines()]
    else:
        encoded = "".join(body.split())
        try:
            der = base64.b64decode(encoded, validate=True)
        except ValueError:
            raise ValueError(f"its {kind} block is not valid base64") from None
        if kind in _CERTIFICATE_LABELS:
            if _SIGNED_DATA in der[:20]:  # the web UI labels every DER file as a certificate
                return "".join(map(_encode_pem, pkcs7.load_der_pkcs7_certificates(der)))
            kind = "CERTIFICATE"
        lines = [encoded[at : at + _LINE_LENGTH] for at in range(0, len(encoded), _LINE_LENGTH)]
    return "\n".join((f"-----BEGIN {kind}-----", *lines, f"-----END {kind}-----\n"))


def _convert_der(content: bytes, name: str) -> str:
    with suppress(ValueError):
        return _encode_pem(x509.load_der_x509_certificate(content))
    with suppress(ValueError):
        return "".join(map(_encode_pem, pkcs7.load_der_pkcs7_certificates(content)))
    convert = command("openssl pkcs12 -in {} -nodes -out {}", name, f"{name}.pem")
    raise ValueError(f"it is not PEM, DER or PKCS#7; if it is PKCS#12, convert it with `{convert}`")


def _encode_pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(Encoding.PEM).decode()
