"""Pages that wait for a check. A browser gets their beginning at once, with a sign of work, and then the rest."""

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
    """Return the page of `render`. One that has begun cannot tell the status of `form`, so programs wait for all."""
    if "upgrade-insecure-requests" not in visit.request.headers:  # browsers send it when they open a page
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
