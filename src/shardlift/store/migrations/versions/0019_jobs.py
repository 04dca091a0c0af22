"""Replace routes with jobs, and track tasks whose hosts are not yet prepared."""

import sqlalchemy as sa
from alembic import op

from shardlift.store.earlier_paths import convert_routes_to_jobs

revision = "0019"
down_revision = "0018"


def upgrade() -> None:
    # An older process would run an unprepared task without a rehearsal. To start it, that process must clear `at_rest`,
    # which this constraint prevents.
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
