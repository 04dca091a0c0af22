"""Property tests for the three request signing methods.

A signed request with a changed, added or missing byte must get 401, never 500. The signers here are written
independently from the published specifications, so that they can reveal bugs in the production code.
"""

import hashlib
import hmac
import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote, quote_from_bytes, unquote, unquote_to_bytes

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from shardlift.server.auth.signing import (
    SignatureError,
    WireRequest,
    build_canonical_request,
    canonicalize_path,
    canonicalize_query,
    parse_authorization,
    verify_signature,
)
from tests.support.api.api_project import ApiProject

AK, SK = "AKTEST0123456789", "a-secret-key"
NOW = datetime(2026, 1, 5, 2, 23, 39, tzinfo=UTC)
_NO_ROUTE = ((404, "CSS.0016"), (400, "APIGW.0101"), (405, "APIGW.0101"))
SIGNED_HEADERS = ("content-type", "host", "x-sdk-date")
Signer = Callable[[str, str, str, bytes], str]
"""A function that builds an Authorization header from the AK, SK, date and canonical request."""


def compute_hmac(key: bytes, text: bytes | str) -> bytes:
    return hmac.new(key, text.encode() if isinstance(text, str) else text, hashlib.sha256).digest()


def sign_with_access_key(ak: str, sk: str, date: str, canonical: bytes) -> str:
    text = f"SDK-HMAC-SHA256\n{date}\n{hashlib.sha256(canonical).hexdigest()}"
    signature = compute_hmac(sk.encode(), text).hex()
    return f"SDK-HMAC-SHA256 Access={ak}, SignedHeaders={';'.join(SIGNED_HEADERS)}, Signature={signature}"


def sign_with_credential_scope(ak: str, sk: str, date: str, canonical: bytes) -> str:
    scope = f"{date[:8]}///sdk_request"
    text = f"SDK-HMAC-SHA256\n{date}\n{scope}\n{hashlib.sha256(canonical).hexdigest()}"
    key = f"SDK{sk}".encode()
    for part in scope.split("/"):
        key = compute_hmac(key, part)
    signature = compute_hmac(key, text).hex()
    return f"SDK-HMAC-SHA256 Credential={ak}/{scope}, SignedHeaders={';'.join(SIGNED_HEADERS)}, Signature={signature}"


def sign_with_derived_key(ak: str, sk: str, date: str, canonical: bytes) -> str:
    scope = f"{date[:8]}/eu-1/css"
    text = f"V11-HMAC-SHA256\n{date}\n{scope}\n{hashlib.sha256(canonical).hexdigest()}"
    key = compute_hmac(
        compute_hmac(ak.encode(), sk), scope.encode() + b"\x01"
    ).hex()  # HKDF: extract, then one block of expand
    signature = compute_hmac(key.encode(), text).hex()
    return f"V11-HMAC-SHA256 Credential={ak}/{scope}, SignedHeaders={';'.join(SIGNED_HEADERS)}, Signature={signature}"


DIALECTS = {"access": sign_with_access_key, "credential": sign_with_credential_scope, "derived": sign_with_derived_key}


def build_expected_canonical_request(
    method: str, path: bytes, query: bytes, headers: Mapping[str, str], body: bytes
) -> bytes:
    """Build the canonical request. `path` and `query` must already be in canonical form."""
    lines = [method, path.decode() + "/", query.decode(), *(f"{name}:{headers[name]}" for name in SIGNED_HEADERS)]
    return "\n".join([*lines, "", ";".join(SIGNED_HEADERS), hashlib.sha256(body).hexdigest()]).encode()


def make_signed_request(
    signer: Signer,
    method: str,
    path: bytes,
    query: bytes,
    body: bytes,
    *,
    ak: str = AK,
    sk: str = SK,
    now: datetime = NOW,
) -> WireRequest:
    date = now.strftime("%Y%m%dT%H%M%SZ")
    headers = {"content-type": "application/json", "host": "shardlift.test", "x-sdk-date": date}
    header = signer(ak, sk, date, build_expected_canonical_request(method, path, query, headers, body))
    wire = tuple((name.encode(), value.encode()) for name, value in {**headers, "authorization": header}.items())
    return WireRequest(method, path, query, wire, body)


def verify_request(request: WireRequest) -> None:
    header = request.get_header("authorization")
    assert header is not None
    claim = parse_authorization(header.decode("latin-1"))
    # The Access and legacy Credential formats do not sign the AK. It is protected only because each AK has its own
    # secret.
    verify_signature(request, claim, SK if claim.ak == AK else "another-secret", NOW)


def mutate_one_byte(draw: Any, data: bytes, forbidden: bytes = b"") -> bytes:
    """Return the input with one byte replaced, inserted or deleted."""
    at = draw(st.integers(0, max(len(data) - 1, 0)))
    byte = bytes([draw(st.integers(0, 255).filter(lambda value: value not in forbidden))])
    mutations = [data[:at] + byte + data[at + 1 :], data[:at] + byte + data[at:], data[:at] + data[at + 1 :]]
    return draw(st.sampled_from(mutations).filter(lambda new: new != data))


@st.composite
def tamper_with_request(draw: Any, original: WireRequest) -> WireRequest:
    """Generate a copy of the request with a one-byte change in any part, excluding equivalent encodings."""
    part = draw(st.sampled_from(["method", "path", "query", "body", *SIGNED_HEADERS, "authorization"]))
    if part == "method":
        method = draw(st.sampled_from(["GET", "PUT", "POST", "PATCH", "DELETE", "HEAD", "OPTIONS"]))
        assume(method != original.method)
        return replace(original, method=method)
    if part in ("path", "query", "body"):
        # Exclude the bytes that terminate a path or a query string on the wire.
        new = mutate_one_byte(draw, getattr(original, part), {"path": b"?# \r\n", "query": b"# \r\n"}.get(part, b""))
        other = replace(original, **{part: new})
        assume(canonicalize_path(other.path) != canonicalize_path(original.path) or part != "path")
        assume(canonicalize_query(other.query) != canonicalize_query(original.query) or part != "query")
        return other
    old = original.get_header(part)
    assert old is not None
    value = mutate_one_byte(draw, old, b"\r\n\0")
    assume(value.strip() != old)
    if part == "authorization":
        before, _, signature = old.partition(b"Signature=")
        # Case, and whitespace between fields, are not significant in this header.
        assume(value.lower() != old.lower())
        assume(value.replace(b" ", b"").replace(b"\t", b"") != old.replace(b" ", b""))
        assert before
        assert signature
    kept = tuple((name, value if name == part.encode() else known) for name, known in original.headers)
    return replace(original, headers=kept)


@pytest.mark.slow
@pytest.mark.parametrize("dialect", DIALECTS)
@settings(max_examples=100)
@given(data=st.data())
def test_tampered_request_fails_verification(dialect: str, data: st.DataObject) -> None:
    request = make_signed_request(DIALECTS[dialect], "POST", b"/v1.0/pr%C3%A4/clusters", b"a=1&b=%20x", b'{"k": 1}')
    verify_request(request)
    other = data.draw(tamper_with_request(request))
    if is_equivalent_request(other, request):
        return
    with pytest.raises(SignatureError):
        verify_request(other)


def is_equivalent_request(request: WireRequest, other: WireRequest) -> bool:
    """Return whether the requests differ only in Authorization headers that parse to the same value.

    Examples are an extra comma or an unknown field.
    """
    if replace(request, headers=other.headers) != other:
        return False
    if [pair for pair in request.headers if pair[0] != b"authorization"] != [
        pair for pair in other.headers if pair[0] != b"authorization"
    ]:
        return False
    try:
        claims = [
            parse_authorization((each.get_header("authorization") or b"").decode("latin-1"))
            for each in (request, other)
        ]
    except SignatureError:
        return False
    return claims[0] == claims[1]


@pytest.mark.slow
@pytest.mark.parametrize("dialect", DIALECTS)
@settings(max_examples=30)
@given(
    path=st.lists(st.text(st.characters(blacklist_categories=("Cs",)), min_size=1, max_size=8), max_size=4),
    query=st.dictionaries(
        st.text(st.characters(blacklist_categories=("Cs",)), min_size=1), st.text(max_size=5), max_size=3
    ),
    body=st.binary(max_size=40),
    method=st.sampled_from(["GET", "PUT", "POST"]),
)
def test_published_signing_methods_are_accepted(
    dialect: str, path: list[str], query: dict[str, str], body: bytes, method: str
) -> None:
    assume(all(not any(0xD800 <= ord(char) <= 0xDFFF for char in value) for value in query.values()))
    wire_path = "".join(f"/{quote(part.replace('/', 'x'), safe='-_.~')}" for part in ["v1.0", *path]).encode()
    pairs = sorted((name.encode(), value.encode()) for name, value in query.items())
    wire_query = "&".join(f"{quote(name, safe='-_.~')}={quote(value, safe='-_.~')}" for name, value in pairs).encode()
    verify_request(make_signed_request(DIALECTS[dialect], method, wire_path, wire_query, body))


@given(path=st.binary(max_size=40), query=st.binary(max_size=40))
def test_canonicalization_is_idempotent(path: bytes, query: bytes) -> None:
    for form, text in ((canonicalize_path, path), (canonicalize_query, query)):
        once = form(text)
        assert once.isascii()
        assert form(once) == once
    assert unquote_to_bytes(canonicalize_path(path)).rstrip(b"/") == unquote_to_bytes(path).rstrip(b"/")


PAIRS = st.lists(st.tuples(st.binary(min_size=1, max_size=6), st.binary(max_size=6)), max_size=5)


@pytest.mark.slow
@given(pairs=PAIRS, order=st.randoms(use_true_random=False), safe=st.sampled_from(["", "/:", "!*'()"]))
def test_canonical_query_ignores_encoding_and_order(pairs: list[tuple[bytes, bytes]], order: Any, safe: str) -> None:
    def encode_query(safe: str) -> bytes:
        return "&".join(
            f"{quote_from_bytes(name, safe)}={quote_from_bytes(value, safe)}" for name, value in pairs
        ).encode()

    plain = canonicalize_query(encode_query(""))
    assert canonicalize_query(encode_query(safe)) == plain
    order.shuffle(pairs)
    assert canonicalize_query(encode_query(safe)) == plain
    names = [pair.partition(b"=")[::2] for pair in plain.split(b"&") if pair]
    assert [tuple(map(unquote_to_bytes, pair)) for pair in names] == sorted(pairs)


@given(text=st.text(max_size=300) | st.binary(max_size=300).map(lambda raw: raw.decode("latin-1")))
def test_arbitrary_authorization_header_raises_signature_error(text: str) -> None:
    for header in (text, f"SDK-HMAC-SHA256 {text}", f"V11-HMAC-SHA256 Credential=a/b/c/d, SignedHeaders={text}"):
        try:
            claim = parse_authorization(header)
        except SignatureError:
            continue
        with pytest.raises(SignatureError):
            verify_signature(
                WireRequest("GET", b"/", b"", ((b"x-sdk-date", b"20260105T022339Z"),), b""), claim, SK, NOW
            )


# End-to-end tests through the ASGI app


async def send_request(world: ApiProject, request: WireRequest) -> tuple[int, dict[str, Any]]:
    sent: dict[str, Any] = {"body": b""}

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": request.body, "more_body": False}

    async def collect_response(message: Mapping[str, Any]) -> None:
        sent["status"] = message.get("status", sent.get("status"))
        sent["body"] += message.get("body", b"")
        if message["type"] == "http.response.start":
            assert b"x-request-id" in dict(message["headers"])

    headers = [*request.headers, (b"content-length", str(len(request.body)).encode())]
    scope = {
        "type": "http", "asgi": {"version": "3.0", "spec_version": "2.3"}, "http_version": "1.1",
        "method": request.method, "scheme": "http", "path": unquote(request.path.decode("latin-1")),
        "raw_path": request.path, "query_string": request.query, "root_path": "", "headers": headers,
        "client": ("127.0.0.1", 1), "server": ("shardlift.test", 80), "state": {},
    }  # fmt: skip
    await world.api.app(scope, receive, collect_response)
    return sent["status"], json.loads(sent["body"] or b"{}")


CALLS = [
    ("GET", "/upgrade/detail", b"limit=3&start=1", b""),
    ("PUT", "/upgrade/x/retry", b"retry_mode=abort", b'{"a":1}'),
]


@pytest.mark.slow
@pytest.mark.parametrize("dialect", DIALECTS)
@pytest.mark.parametrize("call", CALLS, ids=["get", "put"])
@pytest.mark.asyncio(loop_scope="session")
@settings(max_examples=8, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(data=st.data())
async def test_tampered_request_returns_401(
    world: ApiProject, dialect: str, call: tuple[str, str, bytes, bytes], data: st.DataObject
) -> None:
    method, rest, query, body = call
    credentials = {"ak": world.credentials.ak, "sk": world.credentials.sk, "now": datetime.now(UTC)}
    request = make_signed_request(
        DIALECTS[dialect], method, world.get_cluster_path(rest).encode(), query, body, **credentials
    )
    assert (await send_request(world, request))[0] == (200 if method == "GET" else 400), (
        "the unmodified request is authenticated"
    )
    other = data.draw(tamper_with_request(request))
    if is_equivalent_request(other, request):
        return
    status, response = await send_request(world, other)
    if (status, response["error_code"]) in _NO_ROUTE:
        return  # no such route or method: the server does nothing, and does not check the signature
    assert (status, response["error_code"]) == (401, "APIGW.0301")


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="session")
@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(value=st.binary(max_size=200), name=st.sampled_from([b"authorization", b"x-auth-token"]), twice=st.booleans())
async def test_arbitrary_auth_header_returns_401(world: ApiProject, value: bytes, name: bytes, twice: bool) -> None:
    headers = [(name, value)] * (1 + twice)
    status, body = await send_request(
        world, WireRequest("GET", world.get_cluster_path().encode(), b"", tuple(headers), b"")
    )
    assert (status, body["error_code"]) == (401, "APIGW.0301")


def test_canonical_request_matches_independent_implementation() -> None:
    request = make_signed_request(sign_with_access_key, "POST", b"/v1.0/pr%C3%A4/clusters", b"a=1&b=%20x", b"{}")
    headers = {name.decode(): value.decode() for name, value in request.headers}
    assert build_canonical_request(request, SIGNED_HEADERS) == build_expected_canonical_request(
        "POST", request.path, request.query, headers, b"{}"
    )
