"""Add a column for the periods in which a cluster ran two versions."""

import sqlalchemy as sa
from alembic import op

revision = "0027"
down_revision = "0026"


def upgrade() -> None:
    op.add_column("cluster", sa.Column("mixed_versions", sa.Text(), nullable=True))
