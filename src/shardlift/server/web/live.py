"""Live-updating pages.

Users with the same permissions share one rendering and its encoded events, so a hundred open pages cost little more
than one. An event contains only the lines that changed.
"""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import cast
from weakref import WeakValueDictionary

import structlog
from fastapi import APIRouter, Depends
from fastapi.sse import format_sse_event
from starlette.responses import RedirectResponse, Response

from shardlift.access.sessions import SessionService
from shardlift.cache import Cache
from shardlift.errors import ShardliftError
from shardlift.server.long_requests import ConcurrencyLimiter
from shardlift.server.native.events import EventStream
from shardlift.server.web.rendering import PageContent, render_full_page
from shardlift.server.web.visitors import Visitor, VisitorDep

_log = structlog.get_logger(__name__)

Render = Callable[[], Awaitable[PageContent]]

LIVE_PREFIX = "/live"
# Update intervals: normal, for slow pages, and for many viewers. A page reports itself stale after 15 s.
_INTERVAL_S = 2.0
_SLOW_INTERVAL_S = 6.0
_BUSY_INTERVAL_S = 8.0
_FEW_VIEWERS = 10
_BACKOFF_FACTOR = 20  # seconds to wait per second spent rendering
_CACHE_TTL_S = 1.5
_STREAM_MAX_S, _SESSION_CHECK_S = 3600.0, 2.0  # stream lifetime; interval between session checks
_CACHE_SIZE = 200
_HEARTBEAT = format_sse_event(event="beat", data_str="")
SIGNED_OUT_EVENT = format_sse_event(event="signed-out", data_str="")


def register_live_route[Route: Callable[..., Awaitable[Response]]](
    router: APIRouter, path: str, events: str = ""
) -> Callable[[Route], Route]:
    """Return a decorator that registers a `serve_live_page` route along with its event stream route.

    `events` overrides the path of the event stream.
    """

    def decorator(route: Route) -> Route:
        router.get(
            f"{LIVE_PREFIX}{events or path}",
            dependencies=[Depends(_reserve_page_slot)],
            name=f"{route.__name__}_events",
        )(route)
        return router.get(path)(route)

    return decorator


async def _reserve_page_slot(visit: VisitorDep) -> AsyncIterator[None]:
    """Count an open page against the user's limit on concurrently open pages.

    All sessions of an access key share one limit. Guests who use that key's shared links share a separate limit.
    """
    with cast("ConcurrencyLimiter", visit.request.app.state.pages).reserve_slot(visit.user.rate_limit_key):
        yield


async def serve_live_page(visit: Visitor, render: Render, events: str = "") -> Response:
    """Return the rendered page, or its event stream if that was requested.

    The result is shared between users, so `render` must depend only on the user's permissions and project.
    """
    renderings = cast("RenderCache", visit.request.app.state.renderings)
    path = visit.request.scope["path"]
    query = f"?{visit.request.url.query}" if visit.request.url.query else ""
    address = f"{LIVE_PREFIX}{events or path.removeprefix(LIVE_PREFIX)}{query}"
    key = f"{visit.user.project_id} {visit.user.level} {address}"
    first = await renderings.get(key, render)
    if path.startswith(LIVE_PREFIX):
        return EventStream(renderings.stream_updates(key, first, render, visit.token))
    return (
        RedirectResponse(first.shown.redirect_url, 303)
        if first.shown.redirect_url
        else render_full_page(visit, first.shown, live=address)
    )


@dataclass(frozen=True, slots=True)
class RenderedPage:
    """A rendering of a page that started at time `started_s`.

    `events` caches the events that update earlier renderings to this one. It is keyed by the `started_s` of the earlier
    rendering.
    """

    shown: PageContent
    started_s: float
    events: dict[float, bytes] = field(default_factory=dict)

    def build_update_event(self, before: RenderedPage | None) -> bytes:
        """Return the server-sent event that updates a page to this rendering.

        `before` is the rendering that the browser currently shows. If it is None, the event contains the whole page.
        """
        key = -1 if before is None else before.started_s
        content = self.shown
        if before is not None and before.shown == content:
            return _HEARTBEAT
        if key not in self.events:
            lines = diff_lines([] if before is None else before.shown.main.split("\n"), content.main.split("\n"))
            update = {"title": content.title, "icon": content.icon, "go": content.redirect_url, "lines": lines}
            data = json.dumps(update, separators=(",", ":"), ensure_ascii=False)
            self.events[key] = format_sse_event(event="news", data_str=data)
        return self.events[key]


def diff_lines(old: Sequence[str], new: Sequence[str]) -> list[str | list[int]]:
    """Encode the new lines as a compact diff against the old lines.

    Each item in the result is either a literal line or a `[start, length]` range of lines to copy from `old`.
    """
    positions = {line: index for index, line in reversed(list(enumerate(old)))}
    result: list[str | list[int]] = []
    for line in new:
        run = result[-1] if result else None
        if isinstance(run, list) and sum(run) < len(old) and old[sum(run)] == line:
            run[1] += 1
        else:
            result.append([positions[line], 1] if line in positions else line)
    return result


class RenderCache:
    """A cache of the latest rendering of each page. Concurrent requests for a page render it only once."""

    def __init__(self, sessions: SessionService) -> None:
        self._session_watcher = _SessionWatcher(sessions)
        self._latest: Cache[str, RenderedPage] = Cache(_CACHE_SIZE)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._channels: dict[str, _Channel] = {}
        self.changed_s = 0.0

    def invalidate(self) -> None:
        """Invalidate all cached renderings, so that a user who has just made a change sees it immediately."""
        self.changed_s = time.monotonic()

    async def get(self, key: str, render: Render) -> RenderedPage:
        """Return a recent cached rendering of the page, or render it again."""
        since_s = max(time.monotonic() - _CACHE_TTL_S, self.changed_s)
        async with self._locks.setdefault(key, asyncio.Lock()):
            cached = self._latest.get(key)
            if cached is None or cached.started_s < since_s:
                start_s = time.monotonic()
                self._latest.put(key, cached := RenderedPage(await render(), start_s))
            return cached

    async def stream_updates(self, key: str, first: RenderedPage, render: Render, token: str) -> AsyncIterator[bytes]:
        """Yield the full page, then an update or a heartbeat for each new rendering, until the session ends."""
        channel = self._channels.get(key)
        if channel is None:
            channel = self._channels[key] = _Channel(lambda: self.get(key, render))
        channel.pages += 1
        try:
            with self._session_watcher.watch_session(token) as ended:
                sent = first
                yield first.build_update_event(None)
                while sent.started_s < first.started_s + _STREAM_MAX_S:
                    pending = channel.next
                    await asyncio.wait((pending, ended), return_when=asyncio.FIRST_COMPLETED)
                    if ended.done() or (latest := pending.result()) is None:
                        yield SIGNED_OUT_EVENT
                        return
                    if latest.started_s >= sent.started_s:
                        yield latest.build_update_event(sent)
                        sent = latest
        finally:
            channel.pages -= 1
            if not channel.pages:
                channel.work.cancel()
                self._channels.pop(key, None)


class _SessionWatcher:
    """A background poller that detects when the sessions of open pages end.

    It checks all sessions in one query. It runs separately from page rendering, so a slow page does not delay it.
    """

    def __init__(self, sessions: SessionService) -> None:
        self._sessions = sessions
        self._open: dict[asyncio.Future[None], str] = {}
        self._task: asyncio.Task[None] | None = None

    @contextmanager
    def watch_session(self, token: str) -> Iterator[asyncio.Future[None]]:
        """Yield a future that completes when the session ends."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._open[ended] = token
        self._task = self._task or asyncio.create_task(self._run())
        try:
            yield ended
        finally:
            del self._open[ended]
            if not self._open and self._task is not None:
                self._task.cancel()
                self._task = None

    async def _run(self) -> None:
        while True:  # canceled when the last page closes
            await asyncio.sleep(_SESSION_CHECK_S)
            watched, valid = dict(self._open), set[str]()
            try:
                valid = set(await self._sessions.find_users(set(watched.values())))
            except Exception as error:  # noqa: BLE001  (never awaited; the pages reload and show the error)
                _log.warning("sessions_not_read", error=str(error))
            for ended, token in watched.items():
                if token not in valid and not ended.done():
                    ended.set_result(None)


class _Channel:
    """A background task that re-renders a page every few seconds while it has viewers.

    `pages` counts the viewers. `next` resolves to the next rendering, or to None if rendering fails.
    """

    def __init__(self, render: Callable[[], Awaitable[RenderedPage]]) -> None:
        self.pages = 0
        self.next: asyncio.Future[RenderedPage | None] = asyncio.get_running_loop().create_future()
        self._render = render
        self.work = asyncio.create_task(self._run())

    async def _run(self) -> None:
        elapsed_s = 0.0
        while True:  # canceled when the last page closes
            few = self.pages <= _FEW_VIEWERS
            await asyncio.sleep(
                min(max(_INTERVAL_S, _BACKOFF_FACTOR * elapsed_s), _SLOW_INTERVAL_S) if few else _BUSY_INTERVAL_S
            )
            start_s = time.monotonic()
            try:
                latest: RenderedPage | None = await self._render()
            except ShardliftError:
                latest = None  # the task or cluster no longer exists
            except Exception:  # noqa: BLE001  (never awaited; the pages reload and show the error)
                _log.exception("page_not_rendered")
                latest = None
            elapsed_s = time.monotonic() - start_s
            pending, self.next = self.next, asyncio.get_running_loop().create_future()
            pending.set_result(latest)
