"""Pages that wait for a slow check. Browsers receive a progress indicator first, and then the result."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

from starlette.responses import Response, StreamingResponse

from shardlift.errors import ShardliftError
from shardlift.model import Cluster
from shardlift.server.web.errors import render_error_content
from shardlift.server.web.forms import Form
from shardlift.server.web.rendering import PageContent, render_content, render_full_page
from shardlift.server.web.visitors import Visitor

_INLINE_WAIT_S = 1.0
_END = b"</main>"


async def serve_check_page(
    visit: Visitor, cluster: Cluster, title: str, form: Form, render: Callable[[], Awaitable[PageContent]]
) -> Response:
    """Return the rendered page, streaming a progress indicator first if rendering is slow.

    A streamed response cannot carry the form's HTTP status, so non-browser clients wait for the full page.
    """
    if "upgrade-insecure-requests" not in visit.request.headers:  # browsers send this header on navigation
        content = await render()
        return render_full_page(visit, content, status=form.status)
    work = asyncio.ensure_future(render())
    await asyncio.wait({work}, timeout=_INLINE_WAIT_S)
    if work.done():
        return render_full_page(visit, work.result(), status=form.status)

    async def stream_page() -> AsyncIterator[bytes]:
        try:
            yield bytes(
                render_full_page(visit, render_content("checking.html", cluster=cluster, heading=title)).body
            ).partition(_END)[0]
            try:
                content = await work
            except ShardliftError as error:
                content = render_error_content(visit.request, error)
            yield bytes(render_full_page(visit, content).body).partition(b'<main id="main" tabindex="-1">')[2]
        finally:
            work.cancel()

    headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    return StreamingResponse(stream_page(), headers=headers, media_type="text/html")
