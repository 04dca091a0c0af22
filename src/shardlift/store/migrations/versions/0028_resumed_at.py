"""Add a column for the time at which a task's latest wait ended."""

import sqlalchemy as sa
from alembic import op

revision = "0028"
down_revision = "0027"


def upgrade() -> None:
    op.add_column("task", sa.Column("resumed_at", sa.DateTime(timezone=True)))
