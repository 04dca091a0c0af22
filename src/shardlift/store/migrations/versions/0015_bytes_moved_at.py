"""Record when a task last copied data, so that other processes can detect a stall."""

import sqlalchemy as sa
from alembic import op

revision = "0015"
down_revision = "0014"


def upgrade() -> None:
    op.add_column("task", sa.Column("bytes_moved_at", sa.DateTime(timezone=True)))
