"""Replace routes with jobs, and track tasks whose hosts are not yet prepared."""

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0019"
down_revision = "0018"

_OPTIONS = ("reindex", "snapshot", "batch_size")  # A route stores these in its policy.
_SENTINEL_YEAR = 9000  # The year of `look_at` while a route waits for another one.


def upgrade() -> None:
    # A task cannot start before its hosts are prepared.
    unbegun = sa.CheckConstraint("to_prepare IS NULL OR at_rest", name="ck_task_to_prepare")
    op.add_column("task", sa.Column("to_prepare", sa.String(length=16), unbegun, nullable=True))
    op.create_table(
        "job",
        sa.Column("sequence", sa.Integer(), autoincrement=True, nullable=False),
        sa.Column("id", sa.String(length=36), nullable=False),
        sa.Column("cluster_id", sa.String(length=36), nullable=False),
        sa.Column("project_id", sa.String(length=32), nullable=False),
        sa.Column("kind", sa.String(length=16), nullable=False),
        sa.Column("status", sa.String(length=16), nullable=False),
        sa.Column("request", sa.JSON(), nullable=False),
        sa.Column("images", sa.JSON(), nullable=False),
        sa.Column("task_ids", sa.JSON(), nullable=False),
        sa.Column("task_id", sa.String(length=36), nullable=True),
        sa.Column("rebuilds", sa.JSON(), nullable=False),
        sa.Column("reindex", sa.Boolean(), nullable=False),
        sa.Column("snapshot", sa.Boolean(), nullable=False),
        sa.Column("after", sa.String(length=36), nullable=True),
        sa.Column("aborting", sa.Boolean(), nullable=False),
        sa.Column("waiting_for", sa.Text(), nullable=True),
        sa.Column("look_at", sa.DateTime(timezone=True), nullable=True),
        sa.Column("progress", sa.JSON(), nullable=False),
        sa.Column("error", sa.JSON(none_as_null=True), nullable=True),
        sa.Column("act", sa.JSON(), nullable=False),
        sa.Column("created_at", sa.DateTime(timezone=True), nullable=False),
        sa.Column("ended_at", sa.DateTime(timezone=True), nullable=True),
        sa.ForeignKeyConstraint(["cluster_id"], ["cluster.id"], name=op.f("fk_job_cluster_id"), ondelete="CASCADE"),
        sa.PrimaryKeyConstraint("sequence", name=op.f("pk_job")),
        sa.UniqueConstraint("id", name=op.f("uq_job_id")),
    )
    op.create_index(op.f("ix_job_cluster_id"), "job", ["cluster_id"])
    active = sa.text("status = 'RUNNING' AND NOT aborting")
    op.create_index(
        "uq_job_running", "job", ["cluster_id", "kind"], unique=True, sqlite_where=active, postgresql_where=active
    )
    convert_routes_to_jobs(op.get_bind())


def convert_routes_to_jobs(connection: sa.Connection) -> None:
    """Convert each `route` row to a job. The ID is preserved, because snapshot names contain it."""
    metadata = sa.MetaData()
    job, route, hop = (sa.Table(name, metadata, autoload_with=connection) for name in ("job", "route", "route_hop"))
    for row in connection.execute(sa.select(route).order_by(route.c.sequence)).all():
        hops = connection.execute(sa.select(hop).where(hop.c.route_id == row.id).order_by(hop.c.position))
        values = _build_job_row(row, list(hops))
        running = (job.c.cluster_id == row.cluster_id, job.c.kind == "UPGRADE", job.c.status == "RUNNING")
        if row.status == "RUNNING" and connection.scalar(sa.select(job.c.id).where(*running)) is not None:
            values |= {"status": "ABORTED", "ended_at": row.created_at}  # a cluster has only one running path
        connection.execute(sa.insert(job).values(values))
    connection.execute(sa.delete(hop))
    connection.execute(sa.delete(route))


def _build_job_row(row: sa.Row[Any], hops: list[sa.Row[Any]]) -> dict[str, object]:
    tasks = [hop.task_id for hop in hops if hop.task_id is not None]
    request = {name: getattr(row, name) for name in ("cluster_id", "strategy", "agency", "backup_check", "load_check")}
    policy = {name: value for name, value in row.policy.items() if name not in _OPTIONS}
    copied = ("id", "cluster_id", "project_id", "status", "after", "waiting_for", "created_at", "ended_at")
    return {name: getattr(row, name) for name in copied} | {
        "kind": "UPGRADE",
        "request": request
        | {"image": hops[-1].image_id, "batch_size": row.policy.get("batch_size", 1), "policy": policy},
        "images": [hop.image_id for hop in hops],
        "task_ids": tasks,
        "task_id": tasks[-1] if tasks else None,
        "rebuilds": [],
        "reindex": row.policy.get("reindex", False),
        "snapshot": row.policy.get("snapshot", False),
        "aborting": False,
        "look_at": None if row.look_at is None or row.look_at.year >= _SENTINEL_YEAR else row.look_at,
        "progress": {},
        "act": {},
    }
