"""Tests for single sign-on with OpenID Connect, including the mapping of groups to roles."""

from __future__ import annotations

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
from tests.support.api.page_client import Browser

USUAL = ("openid", "email", "groups", "profile")


@cache
def signing_key() -> RSAKey:
    return RSAKey.generate_key(2048, {"kid": "one", "use": "sig", "alg": "RS256"})


@dataclass
class Provider:
    """A minimal OpenID Connect provider that authenticates every user as Ann.

    Like Dex, it returns groups only to clients that request them. Like Keycloak, it advertises all its scopes but
    rejects those that are not `granted` to this client.

    `claims`: the claims in the ID token.
    `userinfo`: the response of the userinfo endpoint, or None for an error.
    """

    url: str = ""
    granted: tuple[str, ...] = USUAL
    claims: dict[str, Any] = field(default_factory=lambda: {"groups": ["sre"]})
    userinfo: dict[str, Any] | None = field(default_factory=lambda: {"sub": "1"})
    asked: dict[str, str] = field(default_factory=dict)

    def authorize(self, query: str) -> str:
        self.asked = dict(parse_qsl(query))
        refused = {"error": "invalid_scope", "error_description": f"Invalid scopes: {self.asked['scope']}"}
        result = {"code": "code"} if {*self.asked["scope"].split()} <= {*self.granted} else refused
        return f"{self.asked['redirect_uri']}?{urlencode({**result, 'state': self.asked['state']})}"

    def answer(self, path: str, authorization: str) -> object:
        if path == "/userinfo":
            return self.userinfo if authorization == "Bearer access" else None
        if path == "/keys":
            return {"keys": [signing_key().as_dict(private=False)]}
        if path == "/token":
            now, scopes = int(time.time()), self.asked["scope"].split()
            claims = {name: value for name, value in self.claims.items() if name != "groups" or name in scopes}
            claims |= {"iss": self.url, "aud": "shardlift", "sub": "1", "iat": now, "exp": now + 600}
            claims |= {"nonce": self.asked["nonce"], "preferred_username": "ann"}
            token = jwt.encode({"alg": "RS256", "kid": "one"}, claims, signing_key())
            return {"access_token": "access", "token_type": "Bearer", "id_token": token}
        places = {"authorization_endpoint": "authorize", "token_endpoint": "token", "jwks_uri": "keys"}
        metadata = {name: f"{self.url}/{there}" for name, there in (places | {"userinfo_endpoint": "userinfo"}).items()}
        metadata |= {"issuer": self.url, "id_token_signing_alg_values_supported": ["RS256"], "scopes_supported": USUAL}
        return metadata if path == "/.well-known/openid-configuration" else None


@pytest.fixture
def provider() -> Iterator[Provider]:
    made = Provider()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            self.rfile.read(int(self.headers.get("content-length", 0)))
            answer = made.answer(url.path, self.headers.get("authorization", ""))
            if url.path == "/authorize":
                self.send_response(302)
                self.send_header("Location", made.authorize(url.query))
            else:
                self.send_response(404 if answer is None else 200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

        do_POST = do_GET  # noqa: N815

        def log_message(self, *_: object) -> None:
            """Suppress request logging."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        made.url = f"http://127.0.0.1:{server.server_port}"
        yield made
        server.shutdown()


@asynccontextmanager
async def browser_at(home: Path, issuer: str, **settings: str) -> AsyncIterator[Browser]:
    (home / "secret").write_text("secret")
    async with open_api(home, oidc_issuer=issuer, oidc_client_secret_file=str(home / "secret"), **settings) as api:
        yield Browser(api)


async def way_back(browser: Browser) -> str:
    """Start a new sign-in and return the callback URL that the provider redirects to."""
    browser.cookies.clear()
    there = await browser.get("/sign-in/provider")
    async with httpx.AsyncClient(verify=False) as outside:
        return (await outside.get(there.headers["location"])).headers["location"]


async def signed_in_as(browser: Browser) -> str | None:
    await browser.get(await way_back(browser))
    return await browser.who()


async def test_people_sign_in_with_their_company_s_account(fast_home: Path, provider: Provider) -> None:
    async with browser_at(fast_home, provider.url, oidc_operators="sre, dba") as browser:
        assert "/sign-in/provider" in (await browser.get("/sign-in")).text
        back = await way_back(browser)
        forged = await browser.get("/sign-in/return?code=code&state=other")
        assert (forged.status_code, "the sign-in failed" in forged.text.lower()) == (403, True)
        deep = {"Cookie": f"shardlift-provider={base64.urlsafe_b64encode(b'[' * 30_000).decode()}"}
        assert (await browser.get("/sign-in/return", headers=deep)).status_code == 403
        assert (await browser.get(back)).status_code == 303
        assert await browser.who() == "ann, operator"


async def test_a_setting_leaves_out_the_scope_of_another_client(fast_home: Path, provider: Provider) -> None:
    provider.granted = ("openid", "profile", "email")
    async with browser_at(fast_home, provider.url) as browser:
        assert "SHARDLIFT_OIDC_SCOPES" in (await browser.get(await way_back(browser))).text
    async with browser_at(fast_home, provider.url, oidc_scopes="profile,email") as browser:
        assert await signed_in_as(browser) == "ann, viewer"


async def test_groups_come_from_userinfo_if_the_id_token_has_none(fast_home: Path, provider: Provider) -> None:
    """Okta omits groups from the ID token when it also issues an access token."""
    provider.claims, people = {}, []
    async with browser_at(fast_home, provider.url, oidc_operators="sre") as browser:
        for userinfo in ({"sub": "1", "groups": ["sre"]}, {"sub": "another", "groups": ["sre"]}, None):
            provider.userinfo = userinfo
            people.append(await signed_in_as(browser))
    assert people == ["ann, operator", "ann, viewer", "ann, viewer"]


async def test_a_setting_says_who_may_look(fast_home: Path, provider: Provider) -> None:
    """Restrict access by Google's `hd` claim, because Google provides no groups.

    The claim holds the domain of a company account and is absent for personal accounts.
    """
    settings, people = {"oidc_groups_claim": "hd", "oidc_viewers": "example.com", "oidc_operators": "ops.example"}, []
    async with browser_at(fast_home, provider.url, **settings) as browser:
        for claims in ({"hd": "example.com"}, {"hd": "ops.example"}, {"hd": "other.example"}, {"hd": [{}]}, {}):
            provider.claims = claims
            people.append(await signed_in_as(browser))
        refused = await browser.get(await way_back(browser))
    assert people == ["ann, viewer", "ann, operator", None, None, None]
    assert (refused.status_code, "SHARDLIFT_OIDC_VIEWERS" in refused.text) == (403, True)


async def test_a_wrong_issuer_is_named(fast_home: Path, provider: Provider) -> None:
    async with browser_at(fast_home, f"{provider.url}/wrong") as browser:
        assert "SHARDLIFT_OIDC_ISSUER" in (await browser.get("/sign-in/provider")).text
