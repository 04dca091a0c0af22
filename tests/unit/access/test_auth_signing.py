"""Tests that SDK signatures are accepted and modified requests are rejected."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from urllib.parse import quote, unquote

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcore.sdk_request import SdkRequest
from huaweicloudsdkcore.signer.signer import DerivationAKSKSigner, Signer
from hypothesis import given
from hypothesis import strategies as st

from shardlift.server.auth.signing import (
    SignatureError,
    WireRequest,
    canonicalize_path,
    canonicalize_query,
    parse_authorization,
    sign_request,
    verify_signature,
)

AK, SK = "AKTEST0123456789", "a-secret-key"
NOW = datetime(2026, 1, 5, 2, 23, 39, tzinfo=UTC)
DATE = "20260105T022339Z"
TEXT = st.text(st.characters(blacklist_categories=("Cs",)), max_size=12)


def make_signed_request(
    method: str = "GET", path: str = "/v1.0/p/clusters", query: str = "", body: bytes = b""
) -> WireRequest:
    url = f"http://127.0.0.1:8450{path}" + (f"?{query}" if query else "")
    headers = sign_request(method, url, ak=AK, sk=SK, now=NOW, headers={"Content-Type": "application/json"}, body=body)
    wire = tuple((name.lower().encode(), value.encode()) for name, value in headers.items())
    return WireRequest(method, path.encode(), query.encode(), wire, body)


def verify_request(request: WireRequest, now: datetime = NOW, sk: str = SK) -> None:
    header = request.get_header("authorization")
    assert header is not None
    verify_signature(request, parse_authorization(header.decode()), sk, now)


def replace_header(request: WireRequest, name: str, value: str) -> WireRequest:
    kept = tuple((key, old) for key, old in request.headers if key != name.encode())
    return replace(request, headers=(*kept, (name.encode(), value.encode())))


def test_sign_and_verify_round_trip() -> None:
    verify_request(make_signed_request("PUT", "/v1.0/p/clusters/c/upgrade/a%20b/retry", "retry_mode=abort", b"{}"))


def to_wire_request(request: SdkRequest) -> WireRequest:
    path, _, query = request.uri.partition("?")
    headers = tuple((k.lower().encode(), str(v).encode("latin-1")) for k, v in request.header_params.items())
    body = request.body or b""
    return WireRequest(request.method, path.encode(), query.encode(), headers, body)


def make_sdk_request(resource: str, params: list[tuple[str, object]], body: str | None = None) -> SdkRequest:
    return SdkRequest(
        method="POST" if body else "GET",
        schema="http",
        host="127.0.0.1:8450",
        resource_path=resource,
        query_params=params,
        header_params={"Content-Type": "application/json", "X-Sdk-Date": DATE, "User-Agent": "sdk é"},
        body=body,
    )


@pytest.mark.slow
@given(
    segment=TEXT,
    params=st.lists(st.tuples(TEXT.filter(bool), TEXT), max_size=5),
    body=st.one_of(st.none(), st.text(st.characters(blacklist_categories=("Cs",)), min_size=1, max_size=20)),
)
def test_sdk_signatures_are_accepted(segment: str, params: list[tuple[str, object]], body: str | None) -> None:
    resource = "/v1.0/p/clusters/" + quote(segment, safe="~")
    verify_request(to_wire_request(Signer(BasicCredentials(AK, SK)).sign(make_sdk_request(resource, params, body))))


def test_sdk_derived_key_signatures_are_accepted(wording) -> None:
    signer = DerivationAKSKSigner(BasicCredentials(AK, SK))
    wire = to_wire_request(signer.sign(make_sdk_request("/v1.0/p/clusters", [("limit", 3)], "{}"), "css", "eu-1"))
    verify_request(wire)
    with pytest.raises(SignatureError) as raised:
        verify_request(replace(wire, body=b"[]"))
    assert str(raised.value) == wording


@pytest.mark.parametrize("derived", [False, True])
def test_old_and_new_secrets_work_during_rotation(derived: bool, wording) -> None:
    credentials, request = BasicCredentials(AK, SK), make_sdk_request("/v1.0/p/clusters", [])
    if derived:
        wire = to_wire_request(DerivationAKSKSigner(credentials).sign(request, "css", "eu-1"))
    else:
        wire = to_wire_request(Signer(credentials).sign(request))
    header = wire.get_header("authorization")
    assert header is not None
    claim = parse_authorization(header.decode())
    verify_signature(wire, claim, (SK, "the one before"), NOW)
    verify_signature(wire, claim, ("a newer one", SK), NOW)
    for others in (("a newer one", "the one before"), ("a newer one",), ()):
        with pytest.raises(SignatureError) as raised:
            verify_signature(wire, claim, others, NOW)
        assert str(raised.value) == wording


def test_credential_scope_must_match_request_date(wording) -> None:
    signer = DerivationAKSKSigner(BasicCredentials(AK, SK))
    wire = to_wire_request(signer.sign(make_sdk_request("/v1.0/p/clusters", []), "css", "eu-1"))
    header = wire.get_header("authorization")
    assert header is not None
    moved = header.decode().replace("20260105/", "20260106/")
    with pytest.raises(SignatureError) as raised:
        verify_request(replace_header(wire, "authorization", moved))
    assert str(raised.value) == wording


def test_signature_fails_with_different_method_or_secret() -> None:
    with pytest.raises(SignatureError):
        verify_request(replace(make_signed_request("GET"), method="DELETE"))
    with pytest.raises(SignatureError):
        verify_request(make_signed_request(), sk="another")


def test_unsigned_headers_may_change() -> None:
    verify_request(replace_header(make_signed_request(), "x-project-id", "someone-elses"))


def test_signed_header_must_appear_exactly_once(wording) -> None:
    request = make_signed_request()
    missing = replace(request, headers=tuple(header for header in request.headers if header[0] != b"host"))
    with pytest.raises(SignatureError) as raised:
        verify_request(missing)
    assert str(raised.value) == wording
    with pytest.raises(SignatureError) as raised:
        verify_request(replace(request, headers=(*request.headers, (b"host", b"other"))))
    assert str(raised.value) == wording


@pytest.mark.parametrize("skew", [timedelta(minutes=15), timedelta(minutes=-15)])
def test_clock_skew_is_limited_to_15_minutes(skew: timedelta, wording) -> None:
    verify_request(make_signed_request(), now=NOW + skew)
    with pytest.raises(SignatureError) as raised:
        verify_request(make_signed_request(), now=NOW + skew * 1.01)
    assert str(raised.value) == wording


@pytest.mark.parametrize("date", ["", "now", "2026-01-05T02:23:39Z", "20260105T022339", "20261305T022339Z"])
def test_malformed_date_is_rejected(date: str, wording) -> None:
    with pytest.raises(SignatureError) as raised:
        verify_request(replace_header(make_signed_request(), "x-sdk-date", date))
    assert str(raised.value) == wording


def test_unsigned_payload_is_rejected() -> None:
    headers = sign_request(
        "POST",
        "http://h/v1.0/p",
        ak=AK,
        sk=SK,
        now=NOW,
        headers={"X-Sdk-Content-Sha256": "UNSIGNED-PAYLOAD"},
        body=b"{}",
    )
    wire = tuple((name.lower().encode(), value.encode()) for name, value in headers.items())
    with pytest.raises(SignatureError, match="UNSIGNED-PAYLOAD"):
        verify_request(WireRequest("POST", b"/v1.0/p", b"", wire, b"{}"))


@pytest.mark.parametrize(
    "header",
    [
        "",
        "Basic dXNlcjpwYXNz",
        "SDK-HMAC-SHA256",
        "SDK-HMAC-SHA256 Access=, SignedHeaders=x-sdk-date, Signature=" + "0" * 64,
        "SDK-HMAC-SHA256 Access=AK, SignedHeaders=host, Signature=" + "0" * 64,
        "SDK-HMAC-SHA256 Access=AK, SignedHeaders=x-sdk-date, Signature=zz",
        "SDK-HMAC-SHA256 Access=AK, SignedHeaders=, Signature=" + "0" * 64,
        "SDK-HMAC-SHA256 Access=AK, SignedHeaders=x-sdk-date;" + ";".join("abcdefgh"[i % 8] for i in range(80)),
        "SDK-HMAC-SHA256 Credential=AK/20260105, SignedHeaders=x-sdk-date, Signature=" + "0" * 64,
        "V11-HMAC-SHA256 Credential=AK, SignedHeaders=x-sdk-date, Signature=" + "0" * 64,
        "V11-HMAC-SHA256 Access=AK, SignedHeaders=x-sdk-date, Signature=" + "0" * 64,
    ],
)
def test_malformed_authorization_header_is_rejected(header: str) -> None:
    with pytest.raises(SignatureError, match=r"\w"):
        parse_authorization(header)


@pytest.mark.slow
@given(st.lists(st.tuples(TEXT.filter(bool), TEXT), max_size=6), st.randoms())
def test_canonical_query_is_independent_of_parameter_order(pairs: list[tuple[str, str]], random: object) -> None:
    encoded = [f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in pairs]
    shuffled = list(encoded)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    canonical = canonicalize_query("&".join(encoded).encode())
    assert canonical == canonicalize_query("&".join(shuffled).encode())
    assert canonicalize_query(canonical) == canonical
    decoded = [tuple(unquote(half) for half in pair.split("=", 1)) for pair in canonical.decode().split("&") if pair]
    assert decoded == sorted(pairs)


def test_path_and_query_are_canonicalized() -> None:
    assert canonicalize_path(b"/v1.0/a%2Db/c d~") == b"/v1.0/a-b/c%20d~/"
    assert canonicalize_path(b"/") == b"/"
    assert canonicalize_query(b"b=2&a=2&a=1&blank=&flag&s=x+y%2B") == b"a=1&a=2&b=2&blank=&flag=&s=x%20y%2B"
