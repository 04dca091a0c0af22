"""Pages that stay current. All people with the same rights share one rendering, and each event as bytes.

So a hundred open pages cost little more than one. An event has only the lines of the page that are new.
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
# Between two events: usually, for a page that is slow to render, and for a crowd. After 15 s, a page says it is old.
_PACE_S, _SLOW_PACE_S, _CROWD_PACE_S, _FEW = 2.0, 6.0, 8.0, 10
_REST = 20  # for each second of rendering, this many pass before the next one
_SHARED_S = 1.5
_STREAM_S, _CHECK_S = 3600.0, 2.0  # then the browser connects again; between two looks at who is still signed in
_KEPT = 200
_BEAT = format_sse_event(event="beat", data_str="")
SIGNED_OUT = format_sse_event(event="signed-out", data_str="")


def live_route(router: APIRouter, path: str, events: str = "") -> Callable[[Route], Route]:
    """Add a route that answers with `live_page`, and the route of its events. `events`: if that has another path."""

    def add(route: Route) -> Route:
        router.get(f"{LIVE}{events or path}", dependencies=[Depends(_place)], name=f"{route.__name__}_events")(route)
        return router.get(path)(route)

    return add


async def _place(visit: Visit) -> AsyncIterator[None]:
    """Count the open page among those of its person. All sign-ins of a key are one person, and so are its guests."""
    with cast("Waiting", visit.request.app.state.pages).slot(visit.person.counted):
        yield


async def live_page(visit: Visitor, render: Render, events: str = "") -> Response:
    """Return the page, or its events. `render` may only use the rights and the project of the person."""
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
    """A page as it was at `begun_s`. `events`: those that lead here from earlier renderings, by their `begun_s`."""

    shown: Shown
    begun_s: float
    events: dict[float, bytes] = field(default_factory=dict)

    def event_after(self, before: Rendered | None) -> bytes:
        """Return the event for a page that shows `before`; None for one that shows something unknown."""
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
    """Return the new lines. For a run of old ones, it has their first position and their number."""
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
    """The newest rendering of each page that somebody looks at. Of each page, one rendering at a time."""

    def __init__(self, sessions: Sessions) -> None:
        self._sign_ins = _SignIns(sessions)
        self._newest: Cache[str, Rendered] = Cache(_KEPT)
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._channels: dict[str, _Channel] = {}
        self.changed_s = 0.0

    def changed(self) -> None:
        """Note that a person has changed something. Their next page must show it."""
        self.changed_s = time.monotonic()

    async def get(self, key: str, render: Render) -> Rendered:
        """Return a rendering that is a moment old."""
        since_s = max(time.monotonic() - _SHARED_S, self.changed_s)
        async with self._turns.setdefault(key, asyncio.Lock()):
            known = self._newest.get(key)
            if known is None or known.begun_s < since_s:
                begun_s = time.monotonic()
                self._newest.put(key, known := Rendered(await render(), begun_s))
            return known

    async def stream(self, key: str, first: Rendered, render: Render, token: str) -> AsyncIterator[bytes]:
        """Yield the whole page, then its changes, and a beat if there are none. Ends with the session of `token`."""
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
    """Looks whether the people with open pages are still signed in: one query for all, however slow their pages are."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._open: dict[asyncio.Future[None], str] = {}
        self._work: asyncio.Task[None] | None = None

    @contextmanager
    def end_of(self, token: str) -> Iterator[asyncio.Future[None]]:
        """Yield what is done once this session has ended."""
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
        while True:  # until nobody looks
            await asyncio.sleep(_CHECK_S)
            asked, known = dict(self._open), set[str]()
            try:
                known = set(await self._sessions.find_all(set(asked.values())))
            except Exception as error:  # noqa: BLE001  (nobody awaits this task: the pages load again, and show the error)
                _log.warning("sessions_not_read", error=str(error))
            for ended, token in asked.items():
                if token not in known and not ended.done():
                    ended.set_result(None)


class _Channel:
    """Renders one page every few seconds, while any `pages` show it. `next`: the next rendering, None if it is gone."""

    def __init__(self, render: Callable[[], Awaitable[Rendered]]) -> None:
        self.pages = 0
        self.next: asyncio.Future[Rendered | None] = asyncio.get_running_loop().create_future()
        self._render = render
        self.work = asyncio.create_task(self._run())

    async def _run(self) -> None:
        took_s = 0.0
        while True:  # until nobody looks
            few = self.pages <= _FEW
            await asyncio.sleep(min(max(_PACE_S, _REST * took_s), _SLOW_PACE_S) if few else _CROWD_PACE_S)
            begun_s = time.monotonic()
            try:
                now: Rendered | None = await self._render()
            except ShardliftError:
                now = None  # the task is gone, or the cluster
            except Exception:  # noqa: BLE001  (nobody awaits this task: the pages load again, and show the error)
                _log.exception("page_not_rendered")
                now = None
            took_s = time.monotonic() - begun_s
            newest, self.next = self.next, asyncio.get_running_loop().create_future()
            newest.set_result(now)
