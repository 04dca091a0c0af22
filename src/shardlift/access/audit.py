"""The audit log, with one record for each change requested by an API call or a command.

The call or command opens an `Act`, the service annotates it with what it changes, and the record is written at the end.
An entry holds IDs, names and codes but no request bodies, so it never contains a secret.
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
    """The pending audit record of a running API call or command.

    `actor` is an access key, or `user:NAME` for the CLI.
    """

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
    """Make the given audit entry the current one for the duration of the context."""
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
    """Set the action and its targets on the current audit entry, if there is one."""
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
    """The audit log of all projects."""

    def __init__(self, store: AuditStore, clock: Clock, *, records_max: int, days: int) -> None:
        self._store = store
        self._clock = clock
        self._records_max = records_max
        self._age = timedelta(days=days)

    @needs(Right.SIGN_IN)  # failed sign-ins are recorded too
    async def record(self, act: Act, outcome: str, code: str = "") -> None:
        """Write an audit record, occasionally pruning old and excess records in the same transaction."""
        now = self._clock.now()
        # The links and sessions of read-only callers count against the sign-in quota, so that they cannot evict records
        # of accepted changes.
        signin = act.action == SIGN_IN or (outcome == ACCEPTED and not may(Right.RUN_TASKS))
        row = AuditRow(id=0, at=now, signin=signin, outcome=outcome, code=code, **asdict(act))
        await self._store.add(row, records_max=self._records_max, before=now - self._age)

    @needs(Right.SEE)  # the task page shows who performed each action
    async def list(
        self,
        project_id: str | None = None,
        *,
        start: int = 1,
        limit: int = 100,
        task_id: str | None = None,
        only: AuditFilter | None = None,
    ) -> Page[AuditRow]:
        """Return a page of audit records, newest first.

        Without `project_id`, the result covers all projects and includes failed sign-ins with unknown keys.
        """
        total, rows = await self._store.list(project_id, start, limit, task_id, only)
        return Page(total, rows)

    @needs(Right.VERIFY_AUDIT)
    async def verify(self) -> Verified:
        """Verify the audit records of all projects against their digests."""
        return await self._store.verify()

    @needs(Right.INTERNAL)
    async def prune(self) -> None:
        """Delete expired records, and the oldest records that exceed the limit per project and kind."""
        await self._store.prune(self._records_max, self._clock.now() - self._age)


def actor(row: AuditRow) -> str:
    """Return the display name of an audit record's actor."""
    return row.actor.removeprefix("user:").removeprefix("person:")
