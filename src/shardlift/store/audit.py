"""Storage of the audit log. Records are immutable, and are deleted only by age and count limits."""

from collections.abc import Collection
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from typing import Any

from sqlalchemy import ColumnElement, and_, bindparam, delete, func, insert, not_, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model.audit import CLUSTER_NAMING_ACTIONS
from shardlift.store.audit_chain import AuditVerificationResult, ChainVerifier, compute_record_digest, get_chain_name
from shardlift.store.codec import from_row
from shardlift.store.database import Database
from shardlift.store.tables import audit, audit_chain, build_project_filter

# The verification timeout allows for millions of records. Finding surplus records takes a full scan, so pruning is
# infrequent, and a project can exceed its limits by one sixteenth.
_VERIFY_TIMEOUT_S = 3600.0
_SURPLUS_SHARE = 16
_SURPLUS_MIN = 16
_ACCEPTED = audit.c.outcome == "accepted"
# Each kind of record has its own limit, as a fraction of the setting. Otherwise a flood of refused requests could evict
# the records of accepted changes. Refused sign-ins need no key, so they get the smallest share.
_KINDS: tuple[tuple[ColumnElement[bool], int], ...] = (
    (and_(audit.c.signin.is_(False), _ACCEPTED), 1),
    (and_(audit.c.signin.is_(False), not_(_ACCEPTED)), 1),
    (audit.c.signin.is_(True), 10),
)


@dataclass(frozen=True, slots=True)
class AuditRow:
    """An audit log record.

    `outcome`: accepted, refused or failed.
    `code`: the error code of the response, or empty.
    `signin`: True for a sign-in, or for an accepted request from a read-only caller.
    `previous`: the digest of the preceding record (see `store.audit_chain`).
    """

    id: int
    at: datetime
    project_id: str
    signin: bool
    actor: str
    address: str
    door: str
    action: str
    cluster_id: str
    task_id: str
    subject: str
    outcome: str
    code: str
    request_id: str
    previous: str = ""
    digest: str = ""

    def as_dict(self) -> dict[str, Any]:
        """Return the record in the form that is exported and hashed. Adding a field would invalidate old digests."""
        return {**asdict(self), "at": self.at.astimezone(UTC).isoformat()}


COLUMNS = [audit.c[name] for name in AuditRow.__dataclass_fields__]
# Rows of `audit_chain` that belong to no project.
_LOG = ""
_START = "start"
# Also select the highest record ID, in case someone inserted a record with the next ID. `verify` reports that, and
# logging continues.
_CHAIN_HEADS = (
    select(audit_chain, select(func.max(audit.c.id)).scalar_subquery().label("highest"))
    .where(audit_chain.c.name.in_(bindparam("names", expanding=True)))
    .order_by(audit_chain.c.name)
    .with_for_update(of=audit_chain)
)


@dataclass(frozen=True, slots=True)
class AuditFilter:
    """A filter for audit records.

    `cluster` holds both the cluster's ID and its name, because records of refused requests identify the cluster by
    name.
    """

    cluster: tuple[str, ...] = ()
    actor: str = ""
    only_refused: bool = False


class AuditStore:
    """The audit log. Limits apply per project and record kind, so no project can evict another's records."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, row: AuditRow, *, records_max: int, before: datetime) -> None:
        """Append a record to the audit log under a new ID.

        Periodically, this also prunes the log. `before` is the cutoff time for old records, and `records_max` limits
        the number of records.
        """
        values = {}
        for name in ("actor", "address", "action", "cluster_id", "task_id", "subject", "code", "request_id"):
            # No database accepts lone surrogates, and PostgreSQL accepts no NUL.
            text = getattr(row, name).encode(errors="backslashreplace").decode().replace("\0", "\\x00")
            values[name] = text[: audit.c[name].type.length]  # type: ignore[attr-defined]  # all are String
        row = replace(row, **values)
        chain = get_chain_name(row.as_dict())
        async with self._database.write() as connection:
            newest, previous = await lock_audit_log(connection, chain)
            row = replace(row, id=newest + 1, previous=previous or "")
            row = replace(row, digest=compute_record_digest(row.as_dict()))
            await connection.execute(insert(audit), asdict(row))
            mark = {"record_id": row.id, "digest": row.digest}
            await connection.execute(update(audit_chain).where(audit_chain.c.name.in_((_LOG, chain))), mark)
            if previous is None:
                await connection.execute(insert(audit_chain), {"name": chain, **mark})
            if row.id % max(records_max // _SURPLUS_SHARE, _SURPLUS_MIN) == 0:
                await _delete_expired_records(connection, before, row.id)
                await _delete_excess_records(connection, row.project_id, records_max)

    async def list(
        self,
        project_id: str | None,
        start: int,
        limit: int,
        task_id: str | None = None,
        audit_filter: AuditFilter | None = None,
    ) -> tuple[int, tuple[AuditRow, ...]]:
        """Return the total number of matching records and one page of them, newest first. `start` is 1-based."""
        where = build_project_filter(audit, project_id)
        if task_id is not None:
            where.append(audit.c.task_id == task_id)
        if audit_filter is not None:
            where += [audit.c.cluster_id.in_(audit_filter.cluster)] if audit_filter.cluster else []
            where += [audit.c.actor == audit_filter.actor] if audit_filter.actor else []
            where += [not_(_ACCEPTED)] if audit_filter.only_refused else []
        query = select(*COLUMNS).where(*where).order_by(audit.c.id.desc()).offset(start - 1).limit(limit)
        async with self._database.read() as connection:
            total = await connection.scalar(select(func.count()).select_from(audit).where(*where))
            rows = await connection.execute(query)
            return total or 0, tuple(from_row(AuditRow, row) for row in rows)

    async def load_cluster_names(self, project_id: str | None, cluster_ids: Collection[str]) -> dict[str, str]:
        """Return the last recorded name of each cluster, by ID."""
        query = select(audit.c.cluster_id, audit.c.subject).where(
            *build_project_filter(audit, project_id),
            audit.c.cluster_id.in_(cluster_ids),
            audit.c.action.in_(CLUSTER_NAMING_ACTIONS),
            audit.c.subject != "",
        )
        async with self._database.read() as connection:
            return {row.cluster_id: row.subject for row in await connection.execute(query.order_by(audit.c.id))}

    async def list_subjects(self, project_id: str | None, action: str) -> tuple[str, ...]:
        query = select(audit.c.subject).where(*build_project_filter(audit, project_id), audit.c.action == action)
        async with self._database.read() as connection:
            return tuple(await connection.scalars(query))

    async def verify(self) -> AuditVerificationResult:
        """Verify all records against their digests, ignoring those written before digests were introduced."""
        chains = ChainVerifier()
        count = 0
        newest = None
        async with self._database.read(limit_s=_VERIFY_TIMEOUT_S) as connection:
            marks = {mark.name: mark for mark in await connection.execute(select(audit_chain))}
            last = {mark.digest: mark for name, mark in marks.items() if name not in (_LOG, _START) and mark.record_id}
            query = select(*COLUMNS).where(audit.c.id > marks[_START].record_id).order_by(audit.c.id)
            # Fetch small batches, so that the process can serve requests in between.
            async for row in await connection.stream(query.execution_options(yield_per=50)):
                record = from_row(AuditRow, row)
                if problem := chains.check_record(record.as_dict()):
                    return AuditVerificationResult(
                        count - chains.undigested, newest, problem, record.id, chains.undigested
                    )
                last.pop(record.digest, None)
                count, newest = count + 1, record.id
        count -= chains.undigested
        if last:
            lost = min(mark.record_id for mark in last.values())
            return AuditVerificationResult(count, newest, f"record {lost} has been removed", lost, chains.undigested)
        return AuditVerificationResult(count, newest, undigested=chains.undigested)

    async def prune(self, records_max: int, before: datetime) -> None:
        async with self._database.write() as connection:
            newest, _ = await lock_audit_log(connection)
            await _delete_expired_records(connection, before, newest)
            projects = await connection.execute(select(audit.c.project_id).distinct())
            for row in projects.all():
                await _delete_excess_records(connection, row.project_id, records_max)


async def lock_audit_log(connection: AsyncConnection, chain: str = _LOG) -> tuple[int, str | None]:
    """Lock the audit log against other writers until the transaction ends.

    Returns the latest record ID, and the latest digest of `chain` (None for a new chain).
    """
    heads = {mark.name: mark for mark in await connection.execute(_CHAIN_HEADS, {"names": (_LOG, chain)})}
    if chain not in heads:  # Another process may have created it while this one waited for the lock.
        heads |= {mark.name: mark for mark in await connection.execute(_CHAIN_HEADS, {"names": (chain,)})}
    newest = max(heads[_LOG].record_id, heads[_LOG].highest or 0)
    return newest, heads[chain].digest if chain in heads else None


async def _delete_expired_records(connection: AsyncConnection, before: datetime, newest: int) -> None:
    """Delete records older than `before`, stopping at the first newer one.

    This keeps the remaining records contiguous, even if the clock was temporarily wrong.
    """
    first = await connection.scalar(select(func.min(audit.c.id)).where(audit.c.at >= before)) or newest + 1
    await connection.execute(delete(audit).where(audit.c.id < first))
    gone = (audit_chain.c.name.not_in((_LOG, _START)), audit_chain.c.record_id < first)
    await connection.execute(update(audit_chain).where(*gone).values(record_id=0))


async def _delete_excess_records(connection: AsyncConnection, project_id: str, records_max: int) -> None:
    """Delete a project's oldest records of each kind beyond that kind's limit."""
    for kind, share in _KINDS:
        where = (audit.c.project_id == project_id, kind)
        keep = max(records_max // share, 1)
        cut = select(audit.c.id).where(*where).order_by(audit.c.id.desc()).limit(1).offset(keep).scalar_subquery()
        await connection.execute(delete(audit).where(*where, audit.c.id <= cut))
