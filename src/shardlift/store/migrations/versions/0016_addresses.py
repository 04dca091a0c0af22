"""Allow nodes of adopted clusters to share an address, because private networks can overlap."""

import sqlalchemy as sa
from alembic import op

revision = "0016"
down_revision = "0015"


def upgrade() -> None:
    with op.batch_alter_table("node", schema=None) as batch_op:
        batch_op.drop_constraint("uq_node_address", type_="unique")
    ours = sa.text("rest_url IS NULL")
    columns = ["address", "http_port"]
    op.create_index("uq_node_own_address", "node", columns, unique=True, sqlite_where=ours, postgresql_where=ours)
