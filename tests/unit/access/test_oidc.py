"""Tests for single sign-on with OpenID Connect, including the mapping of groups to roles."""

import base64
import json
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import httpx
import pytest
from joserfc import jwt
from joserfc.jwk import RSAKey

from tests.support.api.api_client import open_api
from tests.support.api.web_ui_client import Browser

pytestmark = pytest.mark.slow

DEFAULT_SCOPES = ("openid", "email", "groups", "profile")


@cache
def get_signing_key() -> RSAKey:
    return RSAKey.generate_key(2048, {"kid": "one", "use": "sig", "alg": "RS256"})


@dataclass
class FakeOidcProvider:
    """A minimal OpenID Connect provider that authenticates every user as Ann.

    Like Dex, it returns groups only to clients that request them. Like Keycloak, it advertises all its scopes but
    rejects those that are not `granted` to this client.

    `claims`: the claims in the ID token.
    `userinfo`: the response of the userinfo endpoint, or None for an error.
    """

    url: str = ""
    granted: tuple[str, ...] = DEFAULT_SCOPES
    claims: dict[str, Any] = field(default_factory=lambda: {"groups": ["sre"]})
    userinfo: dict[str, Any] | None = field(default_factory=lambda: {"sub": "1"})
    request_params: dict[str, str] = field(default_factory=dict)

    def authorize(self, query: str) -> str:
        self.request_params = dict(parse_qsl(query))
        refused = {"error": "invalid_scope", "error_description": f"Invalid scopes: {self.request_params['scope']}"}
        result = {"code": "code"} if {*self.request_params["scope"].split()} <= {*self.granted} else refused
        return f"{self.request_params['redirect_uri']}?{urlencode({**result, 'state': self.request_params['state']})}"

    def build_response(self, path: str, authorization: str) -> object:
        if path == "/userinfo":
            return self.userinfo if authorization == "Bearer access" else None
        if path == "/keys":
            return {"keys": [get_signing_key().as_dict(private=False)]}
        if path == "/token":
            now, scopes = int(time.time()), self.request_params["scope"].split()
            claims = {name: value for name, value in self.claims.items() if name != "groups" or name in scopes}
            claims |= {"iss": self.url, "aud": "shardlift", "sub": "1", "iat": now, "exp": now + 600}
            claims |= {"nonce": self.request_params["nonce"], "preferred_username": "ann"}
            token = jwt.encode({"alg": "RS256", "kid": "one"}, claims, get_signing_key())
            return {"access_token": "access", "token_type": "Bearer", "id_token": token}
        endpoints = {"authorization_endpoint": "authorize", "token_endpoint": "token", "jwks_uri": "keys"}
        metadata = {
            name: f"{self.url}/{suffix}" for name, suffix in (endpoints | {"userinfo_endpoint": "userinfo"}).items()
        }
        metadata |= {
            "issuer": self.url,
            "id_token_signing_alg_values_supported": ["RS256"],
            "scopes_supported": DEFAULT_SCOPES,
        }
        return metadata if path == "/.well-known/openid-configuration" else None


@pytest.fixture
def provider() -> Iterator[FakeOidcProvider]:
    fake = FakeOidcProvider()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            self.rfile.read(int(self.headers.get("content-length", 0)))
            body = fake.build_response(url.path, self.headers.get("authorization", ""))
            if url.path == "/authorize":
                self.send_response(302)
                self.send_header("Location", fake.authorize(url.query))
            else:
                self.send_response(404 if body is None else 200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        do_POST = do_GET  # noqa: N815

        def log_message(self, *_: object) -> None:
            """Suppress request logging."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        fake.url = f"http://127.0.0.1:{server.server_port}"
        yield fake
        server.shutdown()


@asynccontextmanager
async def open_browser(home: Path, issuer: str, **settings: str) -> AsyncIterator[Browser]:
    (home / "secret").write_text("secret")
    async with open_api(home, oidc_issuer=issuer, oidc_client_secret_file=str(home / "secret"), **settings) as api:
        yield Browser(api)


async def fetch_callback_url(browser: Browser) -> str:
    """Start a new sign-in and return the callback URL that the provider redirects to."""
    browser.cookies.clear()
    redirect = await browser.get("/sign-in/provider")
    async with httpx.AsyncClient(verify=False) as client:
        return (await client.get(redirect.headers["location"])).headers["location"]


async def sign_in_with_provider(browser: Browser) -> str | None:
    await browser.get(await fetch_callback_url(browser))
    return await browser.fetch_current_user()


async def test_user_signs_in_with_oidc(fast_home: Path, provider: FakeOidcProvider) -> None:
    async with open_browser(fast_home, provider.url, oidc_operators="sre, dba") as browser:
        assert "/sign-in/provider" in (await browser.get("/sign-in")).text
        callback = await fetch_callback_url(browser)
        forged = await browser.get("/sign-in/return?code=code&state=other")
        assert (forged.status_code, "the sign-in failed" in forged.text.lower()) == (403, True)
        deep = {"Cookie": f"shardlift-provider={base64.urlsafe_b64encode(b'[' * 30_000).decode()}"}
        assert (await browser.get("/sign-in/return", headers=deep)).status_code == 403
        assert (await browser.get(callback)).status_code == 303
        assert await browser.fetch_current_user() == "ann, operator"


async def test_oidc_scopes_setting_overrides_requested_scopes(fast_home: Path, provider: FakeOidcProvider) -> None:
    provider.granted = ("openid", "profile", "email")
    async with open_browser(fast_home, provider.url) as browser:
        assert "SHARDLIFT_OIDC_SCOPES" in (await browser.get(await fetch_callback_url(browser))).text
    async with open_browser(fast_home, provider.url, oidc_scopes="profile,email", oidc_viewers="*") as browser:
        assert await sign_in_with_provider(browser) == "ann, viewer"


async def test_groups_fall_back_to_userinfo_endpoint(fast_home: Path, provider: FakeOidcProvider) -> None:
    """Okta omits groups from the ID token when it also issues an access token."""
    provider.claims, users = {}, []
    async with open_browser(fast_home, provider.url, oidc_operators="sre", oidc_viewers="*") as browser:
        for userinfo in ({"sub": "1", "groups": ["sre"]}, {"sub": "another", "groups": ["sre"]}, None):
            provider.userinfo = userinfo
            users.append(await sign_in_with_provider(browser))
    assert users == ["ann, operator", "ann, viewer", "ann, viewer"]


async def test_oidc_viewers_setting_restricts_access(fast_home: Path, provider: FakeOidcProvider) -> None:
    """Restrict access by Google's `hd` claim, because Google provides no groups.

    The claim holds the domain of a company account and is absent for personal accounts.
    """
    settings, users = {"oidc_groups_claim": "hd", "oidc_viewers": "example.com", "oidc_operators": "ops.example"}, []
    async with open_browser(fast_home, provider.url, **settings) as browser:
        for claims in ({"hd": "example.com"}, {"hd": "ops.example"}, {"hd": "other.example"}, {"hd": [{}]}, {}):
            provider.claims = claims
            users.append(await sign_in_with_provider(browser))
        refused = await browser.get(await fetch_callback_url(browser))
    assert users == ["ann, viewer", "ann, operator", None, None, None]
    assert (refused.status_code, "SHARDLIFT_OIDC_VIEWERS" in refused.text) == (403, True)


async def test_empty_list_of_viewers_means_nobody(fast_home: Path, provider: FakeOidcProvider) -> None:
    async with open_browser(fast_home, provider.url, oidc_operators="dba") as browser:
        assert await sign_in_with_provider(browser) is None


@pytest.mark.parametrize(
    ("settings", "user"), [({"oidc_viewers": "*"}, None), ({"oidc_operators": "sre"}, "ann, operator")]
)
async def test_only_viewers_are_signed_out_when_their_list_is_empty(
    fast_home: Path, provider: FakeOidcProvider, settings: dict[str, str], user: str | None
) -> None:
    async with open_browser(fast_home, provider.url, **settings) as earlier:
        assert await sign_in_with_provider(earlier) is not None
    async with open_browser(fast_home, provider.url, oidc_operators="sre") as browser:
        browser.cookies = earlier.cookies
        assert await browser.fetch_current_user() == user


async def test_invalid_issuer_error_mentions_setting(fast_home: Path, provider: FakeOidcProvider) -> None:
    async with open_browser(fast_home, f"{provider.url}/wrong") as browser:
        assert "SHARDLIFT_OIDC_ISSUER" in (await browser.get("/sign-in/provider")).text
