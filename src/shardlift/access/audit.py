"""The audit log: one record for each change that an API call or a command requests.

The call or command opens an `Act`, and writes the record at its end. In between, the service notes what it changes. An
act has ids, names and codes, but no bodies, so it never holds a secret.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import asdict, dataclass
from datetime import timedelta

from shardlift.access.rights import Right, guarded, may, needs
from shardlift.model.requests import Page
from shardlift.store.audit import AuditFilter, AuditRow, AuditStore
from shardlift.store.audit_chain import Verified
from shardlift.system.clock import Clock

ACCEPTED = "accepted"
REFUSED = "refused"
FAILED = "failed"
SIGN_IN = "sign_in"

_act: ContextVar[Act | None] = ContextVar("shardlift_act", default=None)


@dataclass(slots=True)
class Act:
    """One call or command while it runs. `actor`: an access key, or `user:NAME` for the command line."""

    door: str
    actor: str = ""
    address: str = ""
    request_id: str = ""
    project_id: str = ""
    action: str = ""
    cluster_id: str = ""
    task_id: str = ""
    subject: str = ""


@contextmanager
def acting(act: Act) -> Iterator[Act]:
    """Send all notes to `act` while the context is open."""
    token = _act.set(act)
    try:
        yield act
    finally:
        _act.reset(token)


def current_act() -> Act | None:
    return _act.get()


def note(
    action: str,
    *,
    project_id: str | None = None,
    cluster_id: str | None = None,
    task_id: str | None = None,
    subject: str | None = None,
) -> None:
    """Note what the current call or command changes. Without one, this does nothing."""
    act = _act.get()
    if act is None:
        return
    act.action = action
    act.project_id = project_id or act.project_id
    act.cluster_id = cluster_id or act.cluster_id
    act.task_id = task_id or act.task_id
    act.subject = subject or act.subject


@guarded
class Audit:
    """The log of all projects."""

    def __init__(self, store: AuditStore, clock: Clock, *, records_max: int, days: int) -> None:
        self._store = store
        self._clock = clock
        self._records_max = records_max
        self._age = timedelta(days=days)

    @needs(Right.SIGN_IN)  # a refused sign-in has a record, too
    async def record(self, act: Act, outcome: str, code: str = "") -> None:
        """Write the record. Now and then, the same transaction removes old and surplus records."""
        now = self._clock.now()
        # Links and sessions of read-only callers share the quota of sign-ins, or they could evict accepted changes.
        signin = act.action == SIGN_IN or (outcome == ACCEPTED and not may(Right.RUN_TASKS))
        row = AuditRow(id=0, at=now, signin=signin, outcome=outcome, code=code, **asdict(act))
        await self._store.add(row, records_max=self._records_max, before=now - self._age)

    @needs(Right.SEE)  # the page of a task says who has done what
    async def list(
        self,
        project_id: str | None = None,
        *,
        start: int = 1,
        limit: int = 100,
        task_id: str | None = None,
        only: AuditFilter | None = None,
    ) -> Page[AuditRow]:
        """Return records, newest first: those of one project, or all, with refused sign-ins of unknown keys."""
        total, rows = await self._store.list(project_id, start, limit, task_id, only)
        return Page(total, rows)

    @needs(Right.VERIFY_AUDIT)
    async def verify(self) -> Verified:
        """Compare the records of all projects with their digests."""
        return await self._store.verify()

    @needs(Right.INTERNAL)
    async def prune(self) -> None:
        """Remove records that are too old, and the oldest of each project and kind beyond the limit."""
        await self._store.prune(self._records_max, self._clock.now() - self._age)


def actor(row: AuditRow) -> str:
    """Return who has acted, as people call them."""
    return row.actor.removeprefix("user:").removeprefix("person:")
