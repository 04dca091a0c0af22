"""Record each restore until it is complete, so that any process can complete it.

The earlier restores were stored before their requests, and may be months old, so they wait for an operator.
"""

import json
import uuid

import sqlalchemy as sa
from alembic import op

revision = "0041"
down_revision = "0040"


def upgrade() -> None:
    records = op.create_table(
        "restore_record",
        sa.Column("id", sa.String(32), primary_key=True),
        sa.Column("cluster_id", sa.String(36), sa.ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False),
        sa.Column("record", sa.Text(), nullable=False),
        sa.Column("due_at", sa.DateTime(timezone=True)),
    )
    op.create_index("ix_restore_record_cluster_id", "restore_record", ["cluster_id"])
    restores: dict[tuple[str, str], dict[str, str]] = {}
    query = sa.text("SELECT cluster_id, snapshot, name, name_in_snapshot FROM unfinished_restore")
    for row in op.get_bind().execute(query):
        restores.setdefault((row.cluster_id, row.snapshot), {})[row.name_in_snapshot] = row.name
    for (cluster_id, snapshot), indices in restores.items():
        record = {"id": uuid.uuid4().hex, "snapshot": snapshot, "indices": indices, "accepted": [*indices.values()]}
        values = {"id": record["id"], "cluster_id": cluster_id, "record": json.dumps(record | {"is_unconfirmed": True})}
        op.execute(records.insert().values(values))
