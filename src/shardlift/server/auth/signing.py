"""Pure functions that sign and verify CSS API requests.

A signature covers the method, path, query, signed headers and full body, each in canonical form. The path and query are
decoded first, as in the router, so two requests with the same signature are the same request.

Three header formats are accepted, all with the same canonical request. Only the first is used for signing:
`SDK-HMAC-SHA256 Access=AK`
`SDK-HMAC-SHA256 Credential=AK/date/region/service/sdk_request` (older clients)
`V11-HMAC-SHA256 Credential=AK/date/region/service`
"""

import hashlib
import hmac
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes, urlsplit

SDK = "SDK-HMAC-SHA256"
V11 = "V11-HMAC-SHA256"
SKEW_ALLOWED = timedelta(minutes=15)
DATE_HEADER = "x-sdk-date"
CONTENT_HEADER = "x-sdk-content-sha256"
DATE_FORMAT = "%Y%m%dT%H%M%SZ"

_SIGNED_HEADERS_MAX = 64
_SCOPE_PARTS = 4  # AK, date, region, service; the old SDK format appends sdk_request
_AK = re.compile(r"[A-Za-z0-9_-]{1,128}")
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]{1,128}")
_DATE_HEADER = DATE_HEADER.encode()
_CONTENT_HEADER = CONTENT_HEADER.encode()
_DATE = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_SIGNATURE = re.compile(r"[0-9a-f]{64}")
_EMPTY_SHA256 = hashlib.sha256(b"").hexdigest().encode()
# Clients repeatedly send the same path and header prefix. The caches are bounded and contain no secrets.
_CACHE_SIZE = 1024
_CACHE_KEY_MAX_CHARS = 512


class SignatureError(Exception):
    """Raised when a request signature is invalid. The message is safe to show to the caller."""


@dataclass(frozen=True, slots=True)
class WireRequest:
    """A raw HTTP request, with `path` and `query` still percent-encoded and header names in lowercase."""

    method: str
    path: bytes
    query: bytes
    headers: tuple[tuple[bytes, bytes], ...]
    body: bytes

    def get_header(self, name: str) -> bytes | None:
        """Return the value of the header, or None. Raises SignatureError if the header was sent twice."""
        wanted = name.encode()
        values = [value for key, value in self.headers if key == wanted]
        if len(values) > 1:
            raise SignatureError(f"header {name} was sent {len(values)} times")
        return values[0].strip() if values else None


@dataclass(frozen=True, slots=True)
class Claim:
    """A parsed Authorization header. `scope` is `date/region/service...`, or empty for the `Access` format."""

    algorithm: str
    ak: str
    scope: str
    signed_headers: tuple[str, ...]
    signature: str


def parse_authorization(text: str) -> Claim:
    """Parse an Authorization header. Raises SignatureError if its format is not supported."""
    prefix, name, signature = text.rpartition("Signature=")
    if name and len(prefix) <= _CACHE_KEY_MAX_CHARS and _SIGNATURE.fullmatch(signature):
        # Only the signature differs between a client's requests, so the rest is cached.
        cached = _parse_header_cached(prefix + _NO_SIGNATURE)
        return Claim(cached.algorithm, cached.ak, cached.scope, cached.signed_headers, signature)
    return _parse_header(text)


def _parse_header(text: str) -> Claim:
    algorithm, _, rest = text.strip().partition(" ")
    if algorithm not in (SDK, V11):
        raise SignatureError(f"the algorithm must be {SDK} or {V11}")
    fields = {}
    for part in rest.split(","):
        key, _, value = part.strip().partition("=")
        fields[key] = value
    ak, scope = _parse_credential(algorithm, fields)
    signed = tuple(fields.get("SignedHeaders", "").lower().split(";"))
    if len(signed) > _SIGNED_HEADERS_MAX or not all(_HEADER_NAME.fullmatch(name) for name in signed):
        raise SignatureError(f"SignedHeaders must list 1 to {_SIGNED_HEADERS_MAX} headers, separated by semicolons")
    if DATE_HEADER not in signed:
        raise SignatureError("SignedHeaders must include x-sdk-date")
    signature = fields.get("Signature", "").lower()
    if not _SIGNATURE.fullmatch(signature):
        raise SignatureError("Signature must be 64 hexadecimal digits")
    return Claim(algorithm, ak, scope, signed, signature)


_NO_SIGNATURE = f"Signature={'0' * 64}"
_parse_header_cached = lru_cache(_CACHE_SIZE)(_parse_header)


def _parse_credential(algorithm: str, fields: Mapping[str, str]) -> tuple[str, str]:
    """Extract the access key and scope from the `Access` or `Credential` field."""
    if algorithm == SDK and "Access" in fields:
        ak = fields["Access"]
        scope = ""
    else:
        ak, _, scope = fields.get("Credential", "").partition("/")
        parts = scope.split("/")
        wanted = _SCOPE_PARTS if algorithm == SDK else _SCOPE_PARTS - 1
        if len(parts) != wanted or (algorithm == SDK and parts[-1] != "sdk_request"):
            raise SignatureError("Credential does not match the format of its algorithm")
    if not _AK.fullmatch(ak):
        raise SignatureError("the access key is missing")
    return ak, scope


def canonicalize_path(path: bytes) -> bytes:
    """Return the path with each segment decoded and re-encoded, and with a trailing slash."""
    return _cached_path(path) if len(path) <= _CACHE_KEY_MAX_CHARS else _reencode_path(path)


def _reencode_path(path: bytes) -> bytes:
    segments = unquote_to_bytes(path).split(b"/")
    encoded = "/".join(_percent_encode(segment) for segment in segments).encode()
    return encoded if encoded.endswith(b"/") else encoded + b"/"


_cached_path = lru_cache(_CACHE_SIZE)(_reencode_path)


def canonicalize_query(query: bytes) -> bytes:
    """Decode, sort and re-encode the query parameters. `+` is a space, and an empty value stays `name=`."""
    if not query:
        return b""
    pairs = []
    for part in query.replace(b"+", b" ").split(b"&"):
        if part:
            name, _, value = part.partition(b"=")
            pairs.append((unquote_to_bytes(name), unquote_to_bytes(value)))
    return "&".join(f"{_percent_encode(name)}={_percent_encode(value)}" for name, value in sorted(pairs)).encode()


def build_canonical_request(request: WireRequest, signed_headers: Sequence[str]) -> bytes:
    """Return the text to hash and sign. Raises SignatureError if a signed header is missing or was sent twice."""
    get_header = _make_header_getter(request)
    lines = [request.method.upper().encode(), canonicalize_path(request.path), canonicalize_query(request.query)]
    for name in signed_headers:
        value = get_header(name.encode())
        if value is None:
            raise SignatureError(f"header {name} is signed but was not sent")
        lines.append(name.encode() + b":" + value.strip())
    lines += [b"", ";".join(signed_headers).encode(), _hash_body(request.body)]
    return b"\n".join(lines)


def _make_header_getter(request: WireRequest) -> Callable[[bytes], bytes | None]:
    """Return a function that finds headers by name. It raises SignatureError for a header that was sent twice."""
    sent = dict(request.headers)
    if len(sent) == len(request.headers):
        return sent.get
    return lambda name: request.get_header(name.decode())


def _hash_body(body: bytes) -> bytes:
    return hashlib.sha256(body).hexdigest().encode() if body else _EMPTY_SHA256


def validate_request_date(request: WireRequest, claim: Claim, now: datetime) -> str:
    """Validate and return the X-Sdk-Date header, without needing the body. Raises SignatureError."""
    date = _validate_date_header(_make_header_getter(request)(_DATE_HEADER), now)
    if claim.scope and claim.scope.split("/")[0] != date[:8]:
        raise SignatureError("the date in Credential does not match X-Sdk-Date")
    return date


def verify_signature(request: WireRequest, claim: Claim, sk: str | Sequence[str], now: datetime) -> str:
    """Verify a request's signature and return the secret that produced it.

    Raises SignatureError if no secret matches or the date is more than 15 minutes from `now`. A key can have an old and
    a new secret; both are always tried, so that timing does not reveal which one matches.
    """
    date = validate_request_date(request, claim, now)
    _check_content_header(_make_header_getter(request)(_CONTENT_HEADER), request.body)
    canonical = build_canonical_request(request, claim.signed_headers)
    sks = (sk,) if isinstance(sk, str) else sk
    matching = [
        secret
        for secret in sks
        if hmac.compare_digest(_compute_signature(canonical, claim, secret, date), claim.signature)
    ]
    if not matching:
        raise SignatureError("the signature does not match")
    return matching[0]


def sign_request(
    method: str,
    url: str,
    *,
    ak: str,
    sk: str,
    now: datetime,
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
) -> dict[str, str]:
    """Sign a request, and return `headers` with Host, X-Sdk-Date and Authorization added.

    `url` must be absolute and percent-encoded. Send exactly this URL and `body`.
    """
    parts = urlsplit(url)
    date = now.astimezone(UTC).strftime(DATE_FORMAT)
    out = {**(headers or {}), "Host": parts.netloc, "X-Sdk-Date": date}
    wire = tuple((name.lower().encode(), value.encode()) for name, value in out.items())
    request = WireRequest(method, parts.path.encode() or b"/", parts.query.encode(), wire, body)
    signed = tuple(sorted(name.lower() for name in out))
    claim = Claim(SDK, ak, "", signed, "")
    signature = _compute_signature(build_canonical_request(request, signed), claim, sk, date)
    out["Authorization"] = f"{SDK} Access={ak}, SignedHeaders={';'.join(signed)}, Signature={signature}"
    return out


def _validate_date_header(raw: bytes | None, now: datetime) -> str:
    text = raw.strip().decode("latin-1") if raw is not None else ""
    at = _parse_date(text)
    if at is None:
        raise SignatureError("X-Sdk-Date must look like 20230105T022339Z")
    if abs(now - at) > SKEW_ALLOWED:
        raise SignatureError("X-Sdk-Date differs from the server's clock by more than 15 minutes")
    return text


def _parse_date(date: str) -> datetime | None:
    try:
        return datetime.fromisoformat(date) if _DATE.fullmatch(date) else None  # it also accepts other formats
    except ValueError:  # such as February 30
        return None


def _check_content_header(declared: bytes | None, body: bytes) -> None:
    """Verify the body digest header, if present. `UNSIGNED-PAYLOAD` is rejected because it allows tampering."""
    if declared is not None and declared.strip().lower() != _hash_body(body):
        raise SignatureError("X-Sdk-Content-Sha256 must be the digest of the body; UNSIGNED-PAYLOAD is not accepted")


def _compute_signature(canonical: bytes, claim: Claim, sk: str, date: str) -> str:
    lines = [claim.algorithm, date]
    if claim.scope:
        lines.append(claim.scope)
    lines.append(hashlib.sha256(canonical).hexdigest())
    return _compute_hmac(_derive_signing_key(claim, sk), "\n".join(lines).encode()).hex()


def _derive_signing_key(claim: Claim, sk: str) -> bytes:
    if claim.algorithm == V11:
        # HKDF (RFC 5869) with the AK as salt and the scope as info; one block is enough for 32 bytes.
        extracted = _compute_hmac(claim.ak.encode(), sk.encode())
        return _compute_hmac(extracted, claim.scope.encode() + b"\x01").hex().encode()
    if not claim.scope:
        return sk.encode()
    key = b"SDK" + sk.encode()
    for part in claim.scope.split("/"):
        key = _compute_hmac(key, part.encode())
    return key


def _compute_hmac(key: bytes, data: bytes) -> bytes:
    return hmac.digest(key, data, "sha256")


def _percent_encode(data: bytes) -> str:
    return quote(data, safe="-_.~")
