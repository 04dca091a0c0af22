"""A shared database watcher for all clients that wait for a change.

Every event stream and long poll waits here. If each queried the database after every change, the clients of one project
could starve all others.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime

from shardlift.errors import ShardliftError
from shardlift.store.changes import Revisions, Subscription, read_revisions
from shardlift.store.database import Database
from shardlift.timing.clock import Clock

# Poll at least this often, because a rotated key's overlap expires without any database change.
_POLL_INTERVAL_S = 5.0


class SignedOutError(ShardliftError):
    """The waiting client's key was revoked, or its overlap period after a rotation has expired."""

    code = "signed_out"


@dataclass(eq=False, slots=True)
class _Waiter:
    """A waiting client. `has_changed` tests whether the revisions contain the change that it is waiting for."""

    subscription: Subscription
    has_changed: Callable[[Revisions], bool]
    woken: asyncio.Event = field(default_factory=asyncio.Event)
    error: Exception | None = None

    def notify(self, revisions: Revisions, now: datetime) -> None:
        """Wake the client if the awaited change has occurred or its token is no longer valid."""
        if self.subscription not in revisions.subscriptions:
            return  # the client registered after this read, so it gets the next one
        if not revisions.is_token_valid(self.subscription.token, now):
            self.fail(SignedOutError("the key is no longer valid", remedy="sign in with a valid key"))
        elif self.has_changed(revisions):
            self.woken.set()

    def fail(self, error: Exception) -> None:
        self.error = error
        self.woken.set()


class DatabaseWatcher:
    """Watches the database for all clients of one process. Idle while no client is waiting."""

    def __init__(self, database: Database, clock: Clock) -> None:
        self._database = database
        self._clock = clock
        self._clients: set[_Waiter] = set()
        self._watch_task: asyncio.Task[None] | None = None
        self._read_lock = asyncio.Lock()
        self._mark: int | None = None
        self._revisions = Revisions()

    async def wait_until(
        self, predicate: Callable[[Revisions], bool], subscription: Subscription, timeout_s: float
    ) -> None:
        """Wait until `predicate` returns true for the database's revisions, or until the timeout expires.

        Returns immediately if the predicate is already true. Raises SignedOutError as soon as the subscription's token
        becomes invalid.
        """
        client = _Waiter(subscription, predicate)
        self._clients.add(client)
        if self._watch_task is None:
            self._watch_task = asyncio.create_task(self._run_watch_loop(self._database.get_change_counter()))
        try:
            client.notify(await self._load_revisions(subscription), self._clock.now())
            async with asyncio.timeout(timeout_s):
                await client.woken.wait()
        except TimeoutError:
            return
        finally:
            self._clients.discard(client)
            if not self._clients and self._watch_task is not None:
                self._watch_task.cancel()
                self._watch_task = None
        if client.error is not None:
            raise client.error

    async def _run_watch_loop(self, mark: int) -> None:
        """Notify the waiting clients whenever any process changes the database."""
        try:
            while True:  # canceled when the last client leaves
                mark = await self._database.wait_for_change(mark, _POLL_INTERVAL_S)
                revisions, now = await self._load_revisions(), self._clock.now()
                for client in self._clients:
                    client.notify(revisions, now)
        except Exception as error:  # noqa: BLE001  (nobody awaits this task: the waiting clients report the error)
            self._watch_task = None
            for client in self._clients:
                client.fail(error)

    async def _load_revisions(self, subscription: Subscription | None = None) -> Revisions:
        """Return the current revisions for the subscriptions of all waiting clients.

        The database is queried only if it has changed, or if the cached result does not cover the `subscription`
        subscription. Concurrent clients therefore share one query.
        """
        async with self._read_lock:
            mark = self._database.get_change_counter()  # taken before the query, so that a later change is not missed
            if mark != self._mark or (subscription is not None and subscription not in self._revisions.subscriptions):
                self._revisions = await read_revisions(
                    self._database, frozenset(client.subscription for client in self._clients)
                )
                self._mark = mark
            return self._revisions
