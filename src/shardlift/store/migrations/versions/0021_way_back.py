"""Add columns for rollback data and canary rejection."""

import sqlalchemy as sa
from alembic import op

revision = "0021"
down_revision = "0020"


def upgrade() -> None:
    op.add_column("cluster", sa.Column("kept", sa.Text(), nullable=True))
    op.add_column("task", sa.Column("rejected", sa.Boolean(), server_default=sa.false(), nullable=False))
