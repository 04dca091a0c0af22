"""Add columns for jobs that compare the query results of two versions."""

import sqlalchemy as sa
from alembic import op

revision = "0022"
down_revision = "0021"


def upgrade() -> None:
    op.add_column("job", sa.Column("comparison", sa.Text(), nullable=True))
    op.add_column("job", sa.Column("worker", sa.Text(), nullable=True))
