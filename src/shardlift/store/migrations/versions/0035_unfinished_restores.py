"""Record the restored indices whose lifecycle policies have not been dealt with yet."""

import sqlalchemy as sa
from alembic import op

revision = "0035"
down_revision = "0034"


def upgrade() -> None:
    op.create_table(
        "unfinished_restore",
        sa.Column("cluster_id", sa.String(36), sa.ForeignKey("cluster.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("name", sa.String(255), primary_key=True),
        sa.Column("snapshot", sa.Text(), nullable=False),
        sa.Column("name_in_snapshot", sa.Text(), nullable=False),
    )
