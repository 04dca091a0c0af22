"""Store each task's history, which was derived from rows that later events overwrite. It starts with what they hold."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

import sqlalchemy as sa
from alembic import op

revision = "0040"
down_revision = "0039"

_FIRST_STEP, _LAST_STEP = 0, 12


def _time(name: str) -> sa.ColumnClause[datetime]:
    return sa.column(name, sa.DateTime(timezone=True))


_TASK = sa.table(
    "task", *map(sa.column, ("id", "cluster_id", "kind", "status")), _time("created_at"), _time("ended_at")
)
_STEP = sa.table(
    "step",
    *map(sa.column, ("task_id", "position", "node", "order", "status", "desc")),
    *map(_time, ("begin", "end")),
    *(sa.column(name, sa.JSON) for name in ("evidence", "progress")),
)
_INTERRUPTION = sa.table(
    "interruption",
    *map(sa.column, ("id", "task_id", "kind", "reason", "node", "order")),
    *map(_time, ("at", "until", "begun_at")),
)
_AUDIT = sa.table("audit", sa.column("id"), sa.column("task_id"), _time("at"))


class _Event(NamedTuple):
    at: datetime
    kind: str
    node: str | None = None
    interruption_id: int | None = None


def upgrade() -> None:
    table = op.create_table(
        "task_event",
        sa.Column("id", sa.Integer(), autoincrement=True, nullable=False),
        sa.Column("task_id", sa.String(36), nullable=False),
        sa.Column("kind", sa.String(16), nullable=False),
        sa.Column("at", sa.DateTime(timezone=True), nullable=False),
        sa.Column("node", sa.String(128)),
        sa.Column("interruption_id", sa.Integer()),
        sa.Column("audit_id", sa.Integer(), nullable=False),
        sa.ForeignKeyConstraint(["task_id"], ["task.id"], name=op.f("fk_task_event_task_id"), ondelete="CASCADE"),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_task_event")),
    )
    op.create_index(op.f("ix_task_event_task_id"), "task_event", ["task_id"])
    connection = op.get_bind()
    _add_missing_failures(connection)
    tasks = connection.execute(sa.select(_TASK)).all()
    rejections = {(task.cluster_id, task.created_at) for task in tasks if task.kind == "REJECTING"}
    requests: dict[str, list[tuple[int, datetime]]] = {}
    for record in connection.execute(sa.select(_AUDIT).where(_AUDIT.c.task_id != "")):
        requests.setdefault(record.task_id, []).append((record.id, _to_utc(record.at)))
    for task in tasks:
        was_rejected = task.kind == "UPGRADING" and (task.cluster_id, task.ended_at) in rejections
        rows = []
        for event in _list_events(connection, task, was_rejected=was_rejected):
            earlier = (record_id for record_id, at in requests.get(task.id, ()) if at <= event.at)
            rows.append(event._asdict() | {"task_id": task.id, "audit_id": max(earlier, default=0)})
        if rows:
            connection.execute(sa.insert(table), rows)


def _add_missing_failures(connection: sa.Connection) -> None:
    """Before schema 0020, only the sub-step recorded its failure."""
    same = _INTERRUPTION.c.task_id == _STEP.c.task_id, _INTERRUPTION.c.node == _STEP.c.node
    is_known = sa.exists().where(*same, _INTERRUPTION.c.at == _STEP.c.end)
    failed = sa.select(_STEP).where(_STEP.c.status == "FAILED", _STEP.c.end.is_not(None), ~is_known)
    for row in connection.execute(failed).all():
        cause = str(row.evidence.get("cause") or row.evidence.get("error") or row.desc)
        values = {"task_id": row.task_id, "node": row.node, "order": row.order, "at": row.end, "begun_at": row.begin}
        connection.execute(sa.insert(_INTERRUPTION).values(kind="failure", reason=cause, **values))


def _list_events(connection: sa.Connection, task: sa.Row[Any], *, was_rejected: bool) -> list[_Event]:
    """Return what is known of a task's history, oldest first. `was_rejected`: a rejection has ended it."""
    outer = sa.select(_STEP).where(_STEP.c.task_id == task.id, _STEP.c.order.in_((_FIRST_STEP, _LAST_STEP)))
    events = list(_iter_node_events(connection.execute(outer.order_by(_STEP.c.position)).all()))
    of_task = sa.select(_INTERRUPTION).where(_INTERRUPTION.c.task_id == task.id).order_by(_INTERRUPTION.c.id)
    for row in connection.execute(of_task).all():
        if row.begun_at and (started := _Event(_to_utc(row.begun_at), "node_started", row.node)) not in events:
            events.append(started)
        if not (was_rejected and row.at == task.ended_at):  # a rejection fails the sub-step that it interrupts
            events.append(_Event(_to_utc(row.at), "interrupted", None, row.id))
        if row.kind != "failure" and row.until:
            events.append(_Event(_to_utc(row.until), "wait_ended", None, row.id))
    if task.ended_at:
        kind = "succeeded" if task.status == "SUCCESS" else "rejected" if was_rejected else "stopped"
        events.append(_Event(_to_utc(task.ended_at), kind))
    return sorted(events, key=lambda event: event.at)


def _iter_node_events(steps: Sequence[sa.Row[Any]]) -> Iterator[_Event]:
    for row in steps:
        if row.order == _FIRST_STEP and row.begin:
            yield _Event(_to_utc(row.begin), "node_started", row.node)
        elif row.order == _LAST_STEP and row.status in {"RUNNING", "SUCCESS"}:
            work_done_at = row.progress.get("work_done_at") or row.evidence.get("work_done_at")
            if done_at := datetime.fromisoformat(work_done_at) if work_done_at else row.end:
                yield _Event(_to_utc(done_at), "node_done", row.node)


def _to_utc(at: datetime) -> datetime:
    return at.replace(tzinfo=UTC) if at.tzinfo is None else at.astimezone(UTC)
