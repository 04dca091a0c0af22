"""Record how many clusters an upgrade group had, because a removed cluster takes its job along."""

import sqlalchemy as sa
from alembic import op

revision = "0036"
down_revision = "0035"


def upgrade() -> None:
    op.add_column("job", sa.Column("group_size", sa.Integer(), nullable=False, server_default="1"))
    op.execute(
        "UPDATE job SET group_size = (SELECT count(*) FROM job AS other WHERE other.group_id = job.group_id) "
        "WHERE group_id IS NOT NULL"
    )
