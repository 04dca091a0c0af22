"""Record the canary that stays excluded from allocation. Until now, only an unfinished rejection had one."""

import json

import sqlalchemy as sa
from alembic import op

revision = "0031"
down_revision = "0030"

_UNFINISHED_REJECTIONS = """
SELECT DISTINCT task.cluster_id, task.image_id, CAST(task.plan AS TEXT) AS plan, setting_change.ours
FROM task JOIN setting_change ON setting_change.task_id = task.id
WHERE task.kind = 'REJECTING' AND task.status IN ('RUNNING', 'FAILED') AND NOT task.aborting
AND setting_change.kind = 'token' AND NOT setting_change.restored
AND task.sequence = (SELECT max(sequence) FROM task AS other WHERE other.cluster_id = task.cluster_id)
"""
_HOLD = "UPDATE cluster SET canary_node = :node, canary_task_id = :task, canary_old_image_id = :image WHERE id = :id"


def upgrade() -> None:
    op.add_column("cluster", sa.Column("canary_node", sa.Text(), nullable=True))
    op.add_column("cluster", sa.Column("canary_task_id", sa.String(36), nullable=True))
    op.add_column("cluster", sa.Column("canary_old_image_id", sa.String(64), nullable=True))
    connection = op.get_bind()
    for row in connection.execute(sa.text(_UNFINISHED_REJECTIONS)).all():
        values = {"node": row.ours, "task": json.loads(row.plan)["undoes"], "image": row.image_id, "id": row.cluster_id}
        connection.execute(sa.text(_HOLD), values)
