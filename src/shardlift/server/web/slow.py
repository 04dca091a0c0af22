"""Pages that wait for a slow check. Browsers receive a progress indicator first, and then the result."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

from starlette.responses import Response, StreamingResponse

from shardlift.errors import ShardliftError
from shardlift.model import Cluster
from shardlift.server.web.errors import explained
from shardlift.server.web.forms import Form
from shardlift.server.web.render import Shown, page, shown
from shardlift.server.web.visitors import Visitor

_QUICK_S = 1.0
_END = b"</main>"


async def checking_page(
    visit: Visitor, cluster: Cluster, title: str, form: Form, render: Callable[[], Awaitable[Shown]]
) -> Response:
    """Return the rendered page, streaming a progress indicator first if rendering is slow.

    A streamed response cannot carry the form's HTTP status, so non-browser clients wait for the full page.
    """
    if "upgrade-insecure-requests" not in visit.request.headers:  # browsers send this header on navigation
        part = await render()
        return page(visit, part, status=form.status)
    work = asyncio.ensure_future(render())
    await asyncio.wait({work}, timeout=_QUICK_S)
    if work.done():
        return page(visit, work.result(), status=form.status)

    async def parts() -> AsyncIterator[bytes]:
        try:
            yield bytes(page(visit, shown("checking.html", cluster=cluster, heading=title)).body).partition(_END)[0]
            try:
                part = await work
            except ShardliftError as error:
                part = explained(visit.request, error)
            yield bytes(page(visit, part).body).partition(b'<main id="main" tabindex="-1">')[2]
        finally:
            work.cancel()

    headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    return StreamingResponse(parts(), headers=headers, media_type="text/html")
