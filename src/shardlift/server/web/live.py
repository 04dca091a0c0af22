"""Live-updating pages.

Users with the same permissions share one rendering and its encoded events, so a hundred open pages cost little more
than one. An event contains only the lines that changed.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TypeVar, cast
from weakref import WeakValueDictionary

import structlog
from fastapi import APIRouter, Depends
from fastapi.sse import format_sse_event
from starlette.responses import RedirectResponse, Response

from shardlift.access.sessions import Sessions
from shardlift.errors import ShardliftError
from shardlift.server.native.events import EventStream
from shardlift.server.waiting import Waiting
from shardlift.server.web.render import Shown, page
from shardlift.server.web.visitors import Visit, Visitor
from shardlift.system.cache import Cache

_log = structlog.get_logger(__name__)

Render = Callable[[], Awaitable[Shown]]
Route = TypeVar("Route", bound=Callable[..., Awaitable[Response]])

LIVE = "/live"
# Update intervals: normal, for slow pages, and for many viewers. A page reports itself stale after 15 s.
_PACE_S, _SLOW_PACE_S, _CROWD_PACE_S, _FEW = 2.0, 6.0, 8.0, 10
_REST = 20  # seconds to wait per second spent rendering
_SHARED_S = 1.5
_STREAM_S, _CHECK_S = 3600.0, 2.0  # stream lifetime; interval between session checks
_KEPT = 200
_BEAT = format_sse_event(event="beat", data_str="")
SIGNED_OUT = format_sse_event(event="signed-out", data_str="")


def live_route(router: APIRouter, path: str, events: str = "") -> Callable[[Route], Route]:
    """Return a decorator that registers a `live_page` route along with its event stream route.

    `events` overrides the path of the event stream.
    """

    def add(route: Route) -> Route:
        router.get(f"{LIVE}{events or path}", dependencies=[Depends(_place)], name=f"{route.__name__}_events")(route)
        return router.get(path)(route)

    return add


async def _place(visit: Visit) -> AsyncIterator[None]:
    """Count an open page against the user's limit.

    All sessions of one key share a limit, and all guests of that key share another.
    """
    with cast("Waiting", visit.request.app.state.pages).slot(visit.person.counted):
        yield


async def live_page(visit: Visitor, render: Render, events: str = "") -> Response:
    """Return the rendered page, or its event stream if that was requested.

    The result is shared between users, so `render` must depend only on the user's permissions and project.
    """
    renderings, path = cast("Renderings", visit.request.app.state.renderings), visit.request.scope["path"]
    query = f"?{visit.request.url.query}" if visit.request.url.query else ""
    address = f"{LIVE}{events or path.removeprefix(LIVE)}{query}"
    key = f"{visit.person.project_id} {visit.person.level} {address}"
    first = await renderings.get(key, render)
    if path.startswith(LIVE):
        return EventStream(renderings.stream(key, first, render, visit.token))
    return RedirectResponse(first.shown.go, 303) if first.shown.go else page(visit, first.shown, live=address)


@dataclass(frozen=True, slots=True)
class Rendered:
    """A page as rendered at time `begun_s`.

    `events` caches the update event from each earlier rendering, keyed by that rendering's `begun_s`.
    """

    shown: Shown
    begun_s: float
    events: dict[float, bytes] = field(default_factory=dict)

    def event_after(self, before: Rendered | None) -> bytes:
        """Return the event that updates a page from the rendering `before`, or replaces it fully if that is None."""
        known, shown = -1 if before is None else before.begun_s, self.shown
        if before is not None and before.shown == shown:
            return _BEAT
        if known not in self.events:
            lines = patch([] if before is None else before.shown.main.split("\n"), shown.main.split("\n"))
            news = {"title": shown.title, "icon": shown.icon, "go": shown.go, "lines": lines}
            data = json.dumps(news, separators=(",", ":"), ensure_ascii=False)
            self.events[known] = format_sse_event(event="news", data_str=data)
        return self.events[known]


def patch(old: Sequence[str], new: Sequence[str]) -> list[str | list[int]]:
    """Return the new lines, with each run of reused old lines replaced by its start index and length."""
    places = {line: at for at, line in reversed(list(enumerate(old)))}
    result: list[str | list[int]] = []
    for line in new:
        run = result[-1] if result else None
        if isinstance(run, list) and sum(run) < len(old) and old[sum(run)] == line:
            run[1] += 1
        else:
            result.append([places[line], 1] if line in places else line)
    return result


class Renderings:
    """A cache of the latest rendering of each page. Concurrent requests for a page render it only once."""

    def __init__(self, sessions: Sessions) -> None:
        self._sign_ins = _SignIns(sessions)
        self._newest: Cache[str, Rendered] = Cache(_KEPT)
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._channels: dict[str, _Channel] = {}
        self.changed_s = 0.0

    def changed(self) -> None:
        """Invalidate all cached renderings, so that a user's next page reflects their change."""
        self.changed_s = time.monotonic()

    async def get(self, key: str, render: Render) -> Rendered:
        """Return a recent cached rendering of the page, or render it again."""
        since_s = max(time.monotonic() - _SHARED_S, self.changed_s)
        async with self._turns.setdefault(key, asyncio.Lock()):
            known = self._newest.get(key)
            if known is None or known.begun_s < since_s:
                begun_s = time.monotonic()
                self._newest.put(key, known := Rendered(await render(), begun_s))
            return known

    async def stream(self, key: str, first: Rendered, render: Render, token: str) -> AsyncIterator[bytes]:
        """Yield the full page, then an update or a heartbeat for each new rendering, until the session ends."""
        channel = self._channels.get(key)
        if channel is None:
            channel = self._channels[key] = _Channel(lambda: self.get(key, render))
        channel.pages += 1
        try:
            with self._sign_ins.end_of(token) as ended:
                shown = first
                yield first.event_after(None)
                while shown.begun_s < first.begun_s + _STREAM_S:
                    coming = channel.next
                    await asyncio.wait((coming, ended), return_when=asyncio.FIRST_COMPLETED)
                    if ended.done() or (now := coming.result()) is None:
                        yield SIGNED_OUT
                        return
                    if now.begun_s >= shown.begun_s:
                        yield now.event_after(shown)
                        shown = now
        finally:
            channel.pages -= 1
            if not channel.pages:
                channel.work.cancel()
                self._channels.pop(key, None)


class _SignIns:
    """A background poller that detects when the sessions of open pages end.

    It checks all sessions in one query, independently of how slowly their pages render.
    """

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._open: dict[asyncio.Future[None], str] = {}
        self._work: asyncio.Task[None] | None = None

    @contextmanager
    def end_of(self, token: str) -> Iterator[asyncio.Future[None]]:
        """Yield a future that completes when the session ends."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._open[ended] = token
        self._work = self._work or asyncio.create_task(self._run())
        try:
            yield ended
        finally:
            del self._open[ended]
            if not self._open and self._work is not None:
                self._work.cancel()
                self._work = None

    async def _run(self) -> None:
        while True:  # canceled when the last page closes
            await asyncio.sleep(_CHECK_S)
            asked, known = dict(self._open), set[str]()
            try:
                known = set(await self._sessions.find_all(set(asked.values())))
            except Exception as error:  # noqa: BLE001  (never awaited; the pages reload and show the error)
                _log.warning("sessions_not_read", error=str(error))
            for ended, token in asked.items():
                if token not in known and not ended.done():
                    ended.set_result(None)


class _Channel:
    """A background task that re-renders a page every few seconds while it has viewers.

    `pages` counts the viewers. `next` resolves to the next rendering, or to None if rendering fails.
    """

    def __init__(self, render: Callable[[], Awaitable[Rendered]]) -> None:
        self.pages = 0
        self.next: asyncio.Future[Rendered | None] = asyncio.get_running_loop().create_future()
        self._render = render
        self.work = asyncio.create_task(self._run())

    async def _run(self) -> None:
        took_s = 0.0
        while True:  # canceled when the last page closes
            few = self.pages <= _FEW
            await asyncio.sleep(min(max(_PACE_S, _REST * took_s), _SLOW_PACE_S) if few else _CROWD_PACE_S)
            begun_s = time.monotonic()
            try:
                now: Rendered | None = await self._render()
            except ShardliftError:
                now = None  # the task or cluster no longer exists
            except Exception:  # noqa: BLE001  (never awaited; the pages reload and show the error)
                _log.exception("page_not_rendered")
                now = None
            took_s = time.monotonic() - begun_s
            newest, self.next = self.next, asyncio.get_running_loop().create_future()
            newest.set_result(now)
