"""A minimal browser without JavaScript, for testing the web UI in-process."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress

import httpx
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from tests.support.api.api_client import ApiClient

BASE = "http://localhost"


def first_part(app: ASGIApp) -> ASGIApp:
    """Wrap an ASGI app so that streaming responses end after their first chunk."""

    async def shortened(scope: Scope, receive: Receive, send: Send) -> None:
        async def sending(message: Message) -> None:
            await send({**message, "more_body": False})
            if message.get("more_body"):
                answering.cancel()
                await asyncio.Event().wait()

        answering = asyncio.ensure_future(app(scope, receive, sending))
        with suppress(asyncio.CancelledError):
            await answering

    return shortened


class Browser(httpx.AsyncClient):
    """An HTTP client that keeps cookies. It opens no connections, so it does not need to be closed."""

    def __init__(self, api: ApiClient) -> None:
        super().__init__(
            transport=httpx.ASGITransport(first_part(api.app)), base_url=BASE, headers={"accept": "text/html"}
        )

    async def who(self) -> str | None:
        """Return the signed-in user's name and role, as the web UI shows them."""
        found = re.search(r"signed in as <b>(.*?)</b>, (\w+)", (await self.get("/help")).text)
        return found and f"{found[1]}, {found[2]}"

    async def csrf(self) -> str:
        found = re.search(r'data-csrf="(\w+)"', (await self.get("/help")).text)
        return found[1] if found else ""

    async def press(self, path: str, **form: str) -> httpx.Response:
        """Submit a web UI form with a valid CSRF token."""
        return await self.post(path, data={"csrf": await self.csrf(), **form})


async def page_link(api: ApiClient, token: str, person: str = "root", *, shared: bool = False) -> str:
    """Return the sign-in link that `shardlift open` would get with this token."""
    headers = {"X-Auth-Token": token, "accept": "application/json"}
    made = await Browser(api).post("/api/v1/page-links", json={"person": person, "shared": shared}, headers=headers)
    return str(made.raise_for_status().json()["url"])


async def entered(api: ApiClient, link: str) -> Browser:
    """Return a new browser that has opened the link."""
    browser = Browser(api)
    await browser.get(link)
    return browser


async def with_token(api: ApiClient, token: str) -> Browser:
    """Return a new browser that has submitted the token to the sign-in form."""
    browser = Browser(api)
    await browser.post("/sign-in", data={"token": token})
    return browser
