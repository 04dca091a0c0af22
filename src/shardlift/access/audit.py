"""The audit log, with one record for each change requested by an API call or a command.

The call or command opens an `AuditEntry`, the service annotates it with what it changes, and the record is written at
the end. An entry holds IDs, names and codes but no request bodies, so it never contains a secret.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import asdict, dataclass
from datetime import timedelta

from shardlift.access.permissions import Permission, deny_by_default, has_permission, needs_permission
from shardlift.model.requests import Page
from shardlift.store.audit import AuditFilter, AuditRow, AuditStore
from shardlift.store.audit_chain import AuditVerificationResult
from shardlift.timing.clock import Clock

ACCEPTED = "accepted"
REFUSED = "refused"
FAILED = "failed"
SIGN_IN = "sign_in"
PREVIEW = "preview"
"""The action of a request that only learns what it must confirm. Like any read, it has no record."""
GROUP_PREFIX = "group "
WITHOUT_SNAPSHOT = "without a snapshot"
_SUBJECT_MAX = 128  # as in store/tables.py

_current_entry: ContextVar[AuditEntry | None] = ContextVar("shardlift_act", default=None)


@dataclass(slots=True)
class AuditEntry:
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
def use_audit_entry(entry: AuditEntry) -> Iterator[AuditEntry]:
    """Make the given audit entry the current one for the duration of the context."""
    token = _current_entry.set(entry)
    try:
        yield entry
    finally:
        _current_entry.reset(token)


def get_audit_entry() -> AuditEntry | None:
    return _current_entry.get()


def set_audit_action(
    action: str,
    *,
    project_id: str | None = None,
    cluster_id: str | None = None,
    task_id: str | None = None,
    subject: str | None = None,
) -> None:
    """Set the action and its targets on the current audit entry, if there is one."""
    entry = _current_entry.get()
    if entry is None:
        return
    entry.action = action
    entry.project_id = project_id or entry.project_id
    entry.cluster_id = cluster_id or entry.cluster_id
    entry.task_id = task_id or entry.task_id
    entry.subject = subject or entry.subject


def audit_group(group_id: str) -> None:
    """Record on the current audit entry, if there is one, the group that the request has started."""
    if (entry := _current_entry.get()) is not None:
        entry.subject = ", ".join(filter(None, (f"{GROUP_PREFIX}{group_id}", entry.subject)))[:_SUBJECT_MAX]


def audit_waivers(ignored_rules: Collection[str], *, snapshot: bool | None = None) -> None:
    """Record on the current audit entry, if there is one, that the request waives its snapshot or ignores rules."""
    waivers = [WITHOUT_SNAPSHOT] * (snapshot is False) + [f"ignoring {','.join(ignored_rules)}"] * bool(ignored_rules)
    if waivers and (entry := _current_entry.get()) is not None:
        entry.subject = ", ".join(waivers)[:_SUBJECT_MAX]


@deny_by_default
class AuditLog:
    """The audit log of all projects."""

    def __init__(self, store: AuditStore, clock: Clock, *, records_max: int, days: int) -> None:
        self._store = store
        self._clock = clock
        self._records_max = records_max
        self._retention = timedelta(days=days)

    @needs_permission(Permission.SIGN_IN)  # failed sign-ins are recorded too
    async def record(self, audit_entry: AuditEntry, outcome: str, code: str = "") -> None:
        """Write an audit record, occasionally pruning old and excess records in the same transaction."""
        now = self._clock.now()
        # The links and sessions of read-only callers count against the sign-in quota, so that they cannot evict records
        # of accepted changes.
        signin = audit_entry.action == SIGN_IN or (outcome == ACCEPTED and not has_permission(Permission.RUN_TASKS))
        row = AuditRow(id=0, at=now, signin=signin, outcome=outcome, code=code, **asdict(audit_entry))
        await self._store.add(row, records_max=self._records_max, before=now - self._retention)

    @needs_permission(Permission.SEE)  # the task page shows who performed each action
    async def list(
        self,
        project_id: str | None = None,
        *,
        start: int = 1,
        limit: int = 100,
        task_id: str | None = None,
        audit_filter: AuditFilter | None = None,
    ) -> Page[AuditRow]:
        """Return a page of audit records, newest first.

        Without `project_id`, the result covers all projects and includes failed sign-ins with unknown keys.
        """
        total, rows = await self._store.list(project_id, start, limit, task_id, audit_filter)
        return Page(total, rows)

    @needs_permission(Permission.SEE)
    async def load_cluster_names(self, project_id: str | None, cluster_ids: Collection[str]) -> dict[str, str]:
        """Return the names that the audit log has for these clusters, which may no longer exist."""
        return await self._store.load_cluster_names(project_id, cluster_ids) if cluster_ids else {}

    @needs_permission(Permission.SEE)
    async def load_revoked_key_names(self, project_id: str | None) -> dict[str, str]:
        """Return the names of revoked keys by their IDs. Records of earlier releases have no name."""
        subjects = (subject.partition(" ") for subject in await self._store.list_subjects(project_id, "key.revoke"))
        return {ak: name for ak, _, name in subjects if name}

    @needs_permission(Permission.VERIFY_AUDIT)
    async def verify(self) -> AuditVerificationResult:
        """Verify the audit records of all projects against their digests."""
        return await self._store.verify()

    @needs_permission(Permission.INTERNAL)
    async def prune(self) -> None:
        """Delete expired records, and the oldest records that exceed the limit per project and kind."""
        await self._store.prune(self._records_max, self._clock.now() - self._retention)


def format_actor(row: AuditRow) -> str:
    """Return the display name of an audit record's actor."""
    return row.actor.removeprefix("user:").removeprefix("person:")
