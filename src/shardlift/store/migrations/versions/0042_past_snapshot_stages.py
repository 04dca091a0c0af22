"""Put the stored stages about snapshots into the past tense, because a snapshot can be deleted."""

import sqlalchemy as sa
from alembic import op

revision = "0042"
down_revision = "0041"

_TASK = sa.table("task", sa.column("id"), sa.column("plan", sa.JSON()), sa.column("snapshot_stages", sa.JSON()))
_OLD, _NEW = " is complete, in repository ", " was taken, in repository "


def upgrade() -> None:
    connection = op.get_bind()
    has_old_text = (sa.cast(column, sa.Text()).contains(_OLD) for column in (_TASK.c.plan, _TASK.c.snapshot_stages))
    for task_id in connection.scalars(sa.select(_TASK.c.id).where(sa.or_(*has_old_text))).all():
        row = connection.execute(sa.select(_TASK).where(_TASK.c.id == task_id)).one()
        for stage in (*row.snapshot_stages, *row.plan.get("stages", ())):  # the plan has that of a preceding rebuild
            stage["text"] = stage["text"].replace(_OLD, _NEW, 1)
        values = {"plan": row.plan, "snapshot_stages": row.snapshot_stages}
        connection.execute(sa.update(_TASK).where(_TASK.c.id == task_id).values(values))
