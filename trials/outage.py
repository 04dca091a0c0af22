"""A simulated database outage that blocks writes. Reads continue, as they do with SQLite."""

import sqlite3

from sqlalchemy.util import await_only

from shardlift.store.sqlite_schema import BUSY_TIMEOUT_S
from shardlift.timing.clock import Clock


class DatabaseOutage:
    """A period during which the database accepts no writes.

    If `locked` is set, another program holds the lock, and a write fails after SQLite's busy timeout. Otherwise it
    hangs.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until_s = 0.0
        self._locked = False

    @property
    def remaining_s(self) -> float:
        return max(self._until_s - self._clock.elapsed_s(), 0)

    def start(self, for_s: float, *, locked: bool) -> None:
        self._until_s, self._locked = self._clock.elapsed_s() + for_s, locked

    def block_write(self) -> None:
        """Block the current SQLAlchemy statement until the outage ends, or raise SQLite's lock timeout error."""
        remaining_s = self.remaining_s
        if self._locked and remaining_s > BUSY_TIMEOUT_S:
            await_only(self._clock.sleep(BUSY_TIMEOUT_S))
            raise sqlite3.OperationalError("database is locked")
        if remaining_s:
            await_only(self._clock.sleep(remaining_s))
