"""Add the cluster site, which determines the processes that can reach its hosts."""

import sqlalchemy as sa
from alembic import op

revision = "0013"
down_revision = "0012"


def upgrade() -> None:
    with op.batch_alter_table("cluster", schema=None) as batch_op:
        batch_op.add_column(sa.Column("site", sa.String(length=64), server_default="", nullable=False))
