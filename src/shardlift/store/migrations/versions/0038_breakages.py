"""Record the repositories and dependent units that a task has left broken."""

import sqlalchemy as sa
from alembic import op

revision = "0038"
down_revision = "0037"


def upgrade() -> None:
    op.add_column("cluster", sa.Column("broken", sa.Text()))
