"""Add a column for the results of a job's index rebuilds."""

import sqlalchemy as sa
from alembic import op

revision = "0029"
down_revision = "0028"


def upgrade() -> None:
    op.add_column("job", sa.Column("results", sa.JSON(none_as_null=True)))
