"""One look at the database for all clients that wait for a change.

Each event stream and each long poll waits here. If each of them asked the database after every change, many clients of
one project would keep the database from everybody else.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime

from shardlift.errors import ShardliftError
from shardlift.store.changes import Revisions, Wanted, read_revisions
from shardlift.store.database import Database
from shardlift.system.clock import Clock

# At least so often, because time alone ends the overlap of a rotated key.
_LOOK_S = 5.0


class SignedOutError(ShardliftError):
    """Somebody revoked the key that the waiting client came in with, or the overlap after its rotation ended."""

    code = "signed_out"


@dataclass(eq=False, slots=True)
class _Client:
    """A waiting client. `news` says whether a reading has what the client waits for."""

    wanted: Wanted
    news: Callable[[Revisions], bool]
    woken: asyncio.Event = field(default_factory=asyncio.Event)
    error: Exception | None = None

    def hear(self, seen: Revisions, now: datetime) -> None:
        """Wake the client if the reading has news for it, or if its token does not count any more."""
        if self.wanted not in seen.wanted:
            return  # it came after this reading, and hears the next one
        if not seen.counts(self.wanted.token, now):
            self.fail(SignedOutError("the key is no longer valid", remedy="sign in with a valid key"))
        elif self.news(seen):
            self.woken.set()

    def fail(self, error: Exception) -> None:
        self.error = error
        self.woken.set()


class Watch:
    """Watches the database for all clients of one process. While nobody waits, nothing runs."""

    def __init__(self, database: Database, clock: Clock) -> None:
        self._database = database
        self._clock = clock
        self._clients: set[_Client] = set()
        self._watching: asyncio.Task[None] | None = None
        self._reading = asyncio.Lock()
        self._mark: int | None = None
        self._seen = Revisions()

    async def until(self, news: Callable[[Revisions], bool], wanted: Wanted, timeout_s: float) -> None:
        """Return once `news` is true of a reading, at once if it is true now, or after `timeout_s`.

        Raises SignedOutError as soon as the token in `wanted` no longer counts.
        """
        client = _Client(wanted, news)
        self._clients.add(client)
        if self._watching is None:
            self._watching = asyncio.create_task(self._watch(self._database.mark()))
        try:
            client.hear(await self._read(wanted), self._clock.now())
            async with asyncio.timeout(timeout_s):
                await client.woken.wait()
        except TimeoutError:
            return
        finally:
            self._clients.discard(client)
            if not self._clients and self._watching is not None:
                self._watching.cancel()
                self._watching = None
        if client.error is not None:
            raise client.error

    async def _watch(self, mark: int) -> None:
        """Wake clients after each change of the database, by any process."""
        try:
            while True:  # cancelled when the last client leaves
                mark = await self._database.wait_change(mark, _LOOK_S)
                seen, now = await self._read(), self._clock.now()
                for client in self._clients:
                    client.hear(seen, now)
        except Exception as error:  # noqa: BLE001  (nobody awaits this task: the waiting clients report the error)
            self._watching = None
            for client in self._clients:
                client.fail(error)

    async def _read(self, wanted: Wanted | None = None) -> Revisions:
        """Return what the database has now for all clients, `wanted` among them.

        It reads only after a change, or when a client wants something new. So clients that come together share one
        reading.
        """
        async with self._reading:
            mark = self._database.mark()  # before reading: a later change gives another mark
            if mark != self._mark or (wanted is not None and wanted not in self._seen.wanted):
                self._seen = await read_revisions(self._database, frozenset(client.wanted for client in self._clients))
                self._mark = mark
            return self._seen
