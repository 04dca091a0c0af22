"""Reconstruction of `AbandonedHistory` records from rollback tasks.

Rollback tasks written by earlier Shardlift releases are supported too. The results of inspecting the snapshot
repositories are stored in the evidence of a rollback's first sub-step, and are discarded if that sub-step runs again.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import UTC, datetime

from sqlalchemy import ColumnElement, func, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import SubStep, TaskKind
from shardlift.model.abandoned_history import AbandonedHistory, UnrotatedRepository
from shardlift.model.task import UNROTATED
from shardlift.store.tables import step, task

IS_ROLLBACK = task.c.kind == str(TaskKind.ROLLING_BACK)
_EXPOSED = "exposed_repositories"
_CLEAN = "clean_repositories"


async def read_abandoned_histories(connection: AsyncConnection, cluster_id: str) -> tuple[AbandonedHistory, ...]:
    """Return an `AbandonedHistory` for each upgrade that an operator rolled back, oldest first.

    Automatic rollbacks are skipped. In those, the new version never opened a shard, so no writes were discarded.
    """
    rollbacks = select(task.c.id, task.c.plan).where(task.c.cluster_id == cluster_id, IS_ROLLBACK)
    histories = {}
    for row in (await connection.execute(rollbacks.order_by(task.c.sequence))).all():
        if row.plan.get("automatic") or (until := await _find_first_change_time(connection, row.id)) is None:
            continue
        since = await load_upgrade_time(connection, row.plan["undoes"])
        evidence = await connection.scalar(select(step.c.evidence).where(_build_first_step_filter(row.id))) or {}
        clean = frozenset(evidence.get(_CLEAN, ()))
        history = AbandonedHistory(row.id, since, until, evidence.get(_EXPOSED), clean)
        if UNROTATED in evidence:
            history = replace(history, unrotated=tuple(UnrotatedRepository(**entry) for entry in evidence[UNROTATED]))
        histories[row.plan["undoes"]] = history
    return tuple(histories.values())


async def load_upgrade_time(connection: AsyncConnection, upgrade_id: str) -> datetime:
    """Return the earliest time at which an upgrade could have started the new engine version.

    Returns `datetime.min` if the upgrade task is missing, which is possible in a pruned history.
    """
    changed = await _find_first_change_time(connection, upgrade_id)
    created = changed or await connection.scalar(select(task.c.created_at).where(task.c.id == upgrade_id))
    return created or datetime.min.replace(tzinfo=UTC)


async def record_repositories(
    connection: AsyncConnection, rollback_id: str, exposed: Mapping[str, Sequence[str]] | None, clean: frozenset[str]
) -> None:
    await _add_evidence(connection, rollback_id, {_EXPOSED: exposed, _CLEAN: sorted(clean)})


async def record_unrotated(
    connection: AsyncConnection, rollback_id: str, unrotated: Iterable[UnrotatedRepository]
) -> None:
    await _add_evidence(connection, rollback_id, {UNROTATED: list(map(asdict, unrotated))})


async def _add_evidence(connection: AsyncConnection, rollback_id: str, added: Mapping[str, object]) -> None:
    evidence = await connection.scalar(select(step.c.evidence).where(_build_first_step_filter(rollback_id))) or {}
    evidence = {**evidence, **added}
    # Without a new revision, cached responses would keep the old evidence.
    is_rollback = task.c.id == rollback_id
    await connection.execute(update(task).where(is_rollback).values(revision=task.c.revision + 1))
    revision = select(task.c.revision).where(is_rollback).scalar_subquery()
    await connection.execute(
        update(step).where(_build_first_step_filter(rollback_id)).values(evidence=evidence, revision=revision)
    )


async def _find_first_change_time(connection: AsyncConnection, task_id: str) -> datetime | None:
    query = select(func.min(step.c.begin)).where(step.c.task_id == task_id, step.c.order == SubStep.NODE_REPLACEMENT)
    at: datetime | None = await connection.scalar(query)
    return at


def _build_first_step_filter(task_id: str) -> ColumnElement[bool]:
    return (step.c.task_id == task_id) & (step.c.position == 0)
