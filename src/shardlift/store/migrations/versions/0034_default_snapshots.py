"""Let tasks and jobs request snapshots of their own, and let an approval wait for one."""

import json

import sqlalchemy as sa
from alembic import op

revision = "0034"
down_revision = "0033"

_TASK = sa.table("task", sa.column("id"), sa.column("plan", sa.JSON()))
_PLANS = "SELECT id, CAST(plan AS TEXT) AS plan FROM task WHERE kind = 'UPGRADING'"


def upgrade() -> None:
    op.add_column("task", sa.Column("approval_pending", sa.Boolean(), nullable=False, server_default=sa.false()))
    op.add_column("task", sa.Column("snapshot_stages", sa.JSON(), nullable=False, server_default="[]"))
    _recreate_requests()
    _convert_prior_snapshots()


def _recreate_requests() -> None:
    """Replace the table, because its primary key changes."""
    op.execute("CREATE TABLE old_snapshot_request AS SELECT * FROM snapshot_request")
    op.drop_table("snapshot_request")
    op.create_table(
        "snapshot_request",
        sa.Column("id", sa.String(32), primary_key=True),
        sa.Column("task_id", sa.String(36), sa.ForeignKey("task.id", ondelete="CASCADE")),
        sa.Column("job_id", sa.String(36), sa.ForeignKey("job.id", ondelete="CASCADE")),
        sa.Column("created_at", sa.DateTime(timezone=True), nullable=False),
        sa.Column("name", sa.String(64), nullable=False),
        sa.Column("description", sa.Text(), nullable=False),
        sa.Column("indices", sa.Text(), nullable=False),
        sa.Column("state", sa.String(16), nullable=False),
        sa.Column("repository", sa.Text(), nullable=False),
        sa.Column("skipped", sa.JSON(), nullable=False),
        sa.Column("error", sa.JSON(none_as_null=True)),
        sa.Column("occasion", sa.String(16), nullable=False),
        sa.Column("duration_s", sa.Float()),
        sa.Column("uuid", sa.Text(), nullable=False),
    )
    op.create_index("ix_snapshot_request_of_task", "snapshot_request", ["task_id"])
    op.create_index("ix_snapshot_request_of_job", "snapshot_request", ["job_id"])
    op.execute(
        "INSERT INTO snapshot_request "
        "(id, task_id, created_at, name, description, indices, state, repository, skipped, error, occasion, uuid) "
        "SELECT id, task_id, created_at, name, description, indices, state, repository, skipped, error, 'operator', '' "
        "FROM old_snapshot_request"
    )
    op.drop_table("old_snapshot_request")


def _convert_prior_snapshots() -> None:
    """Keep the names, the time and the count. The sample of index names is not needed for exact coverage."""
    connection = op.get_bind()
    for row in connection.execute(sa.text(_PLANS)).all():
        plan = json.loads(row.plan)
        if old := plan.get("backup"):
            taken_at, missing = old.get("ended_at"), old.get("missing", 0)
            plan["backup"] = {"snapshots": old["snapshots"], "taken_at": taken_at, "missing": missing}
            connection.execute(sa.update(_TASK).where(_TASK.c.id == row.id).values(plan=plan))
