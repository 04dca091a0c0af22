"""Add a table for the templates, pipelines, scripts, policies and aliases saved with each snapshot."""

import sqlalchemy as sa
from alembic import op

revision = "0023"
down_revision = "0022"


def upgrade() -> None:
    op.create_table(
        "snapshot_objects",
        sa.Column("project_id", sa.String(32), sa.ForeignKey("project.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("snapshot_uuid", sa.String(128), primary_key=True),
        sa.Column("cluster_id", sa.String(36), nullable=False),
        sa.Column("saved_at", sa.DateTime(timezone=True), nullable=False),
        sa.Column("encrypted", sa.Text(), nullable=False),
    )
