"""A minimal browser without JavaScript, for testing the web UI in-process."""

import asyncio
import re
from contextlib import suppress

import httpx
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from tests.support.api.api_client import ApiClient

BASE = "http://localhost"


def truncate_streams(app: ASGIApp) -> ASGIApp:
    """Wrap an ASGI app so that streaming responses end after their first chunk."""

    async def call_app(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_first_chunk(message: Message) -> None:
            await send({**message, "more_body": False})
            if message.get("more_body"):
                app_task.cancel()
                await asyncio.Event().wait()

        app_task = asyncio.ensure_future(app(scope, receive, send_first_chunk))
        with suppress(asyncio.CancelledError):
            await app_task

    return call_app


class Browser(httpx.AsyncClient):
    """An HTTP client that keeps cookies. It opens no connections, so it does not need to be closed."""

    def __init__(self, api: ApiClient) -> None:
        super().__init__(
            transport=httpx.ASGITransport(truncate_streams(api.app)), base_url=BASE, headers={"accept": "text/html"}
        )

    async def fetch_current_user(self) -> str | None:
        """Return the signed-in user's name and role, as the web UI shows them."""
        match = re.search(r"signed in as <b>(.*?)</b>, (\w+)", (await self.get("/help")).text)
        return match and f"{match[1]}, {match[2]}"

    async def fetch_csrf_token(self) -> str:
        match = re.search(r'data-csrf="(\w+)"', (await self.get("/help")).text)
        return match[1] if match else ""

    async def submit_form(self, path: str, **form: str) -> httpx.Response:
        """Submit a web UI form with a valid CSRF token."""
        return await self.post(path, data={"csrf": await self.fetch_csrf_token(), **form})


async def create_sign_in_link(api: ApiClient, token: str, user: str = "root", *, shared: bool = False) -> str:
    """Return the sign-in link that `shardlift open` would get with this token."""
    headers = {"X-Auth-Token": token, "accept": "application/json"}
    response = await Browser(api).post("/api/v1/page-links", json={"person": user, "shared": shared}, headers=headers)
    return str(response.raise_for_status().json()["url"])


async def sign_in_with_link(api: ApiClient, link: str) -> Browser:
    """Return a new browser that has opened the link."""
    browser = Browser(api)
    await browser.get(link)
    return browser


async def sign_in_with_token(api: ApiClient, token: str) -> Browser:
    """Return a new browser that has submitted the token to the sign-in form."""
    browser = Browser(api)
    await browser.post("/sign-in", data={"token": token})
    return browser
