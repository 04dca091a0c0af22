"""Add a column for snapshot repository verification results."""

import sqlalchemy as sa
from alembic import op

revision = "0024"
down_revision = "0023"


def upgrade() -> None:
    op.add_column("cluster", sa.Column("repository_verifications", sa.Text(), nullable=True))
