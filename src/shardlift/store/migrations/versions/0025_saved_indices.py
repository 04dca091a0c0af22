"""Add a table for the documents of system indices that are being rebuilt."""

import sqlalchemy as sa
from alembic import op

revision = "0025"
down_revision = "0024"


def upgrade() -> None:
    op.create_table(
        "saved_index",
        sa.Column("project_id", sa.String(32), sa.ForeignKey("project.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("cluster_uuid", sa.String(128), primary_key=True),
        sa.Column("name", sa.String(255), primary_key=True),
        sa.Column("page", sa.Integer(), primary_key=True),
        sa.Column("cluster_id", sa.String(36), nullable=False),
        sa.Column("encrypted", sa.Text(), nullable=False),
    )
