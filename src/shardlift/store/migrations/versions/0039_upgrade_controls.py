"""Store the controls of an upgrade path with the path, and forget the approvals that were refused."""

import sqlalchemy as sa
from alembic import op

revision = "0039"
down_revision = "0038"

_JOB = sa.table(
    "job",
    *map(sa.column, ("id", "status", "task_id")),
    sa.column("request", sa.JSON),
    sa.column("paused", sa.Boolean),
    sa.column("group_id"),
)
_TASK = sa.table(
    "task",
    *map(sa.column, ("id", "status", "execute_times")),
    *(sa.column(name, sa.Boolean) for name in ("paused", "aborting", "approval_pending", "approval_held")),
    sa.column("policy", sa.JSON),
)


def upgrade() -> None:
    for table, name in (("job", "paused"), ("job", "at_rest"), ("task", "approval_forced"), ("task", "approval_held")):
        op.add_column(table, sa.Column(name, sa.Boolean(), nullable=False, server_default=sa.false()))
    _copy_controls_to_paths()
    _forget_doubtful_approvals()
    op.execute(sa.update(_TASK).where(_TASK.c.paused, _TASK.c.approval_pending).values(approval_held=True))


def _copy_controls_to_paths() -> None:
    """Until now, only the latest hop had the gates, the windows and the pause that an operator had asked for."""
    connection = op.get_bind()
    hops = sa.select(_JOB.c.id, _JOB.c.group_id, _JOB.c.request, _TASK.c.policy, _TASK.c.paused)
    is_running = _JOB.c.status == "RUNNING"
    for hop in connection.execute(hops.join(_TASK, _TASK.c.id == _JOB.c.task_id).where(is_running)).all():
        changed = {name: hop.policy[name] for name in ("gates", "windows") if name in hop.policy}
        request = hop.request | {"policy": hop.request["policy"] | changed}
        connection.execute(sa.update(_JOB).where(_JOB.c.id == hop.id).values(request=request))
        if hop.paused:
            members = _JOB.c.id == hop.id if hop.group_id is None else _JOB.c.group_id == hop.group_id
            connection.execute(sa.update(_JOB).where(is_running, members).values(paused=True))


def _forget_doubtful_approvals() -> None:
    """A refused approval was stored as a pending one, and survived a retry. An abort used to cancel a pending one."""
    connection = op.get_bind()
    for row in connection.execute(sa.select(_TASK).where(_TASK.c.approval_pending)).all():
        may_be_refused = row.execute_times > 1 and row.policy.get("canary")
        if row.status != "RUNNING" or row.aborting or may_be_refused:
            connection.execute(sa.update(_TASK).where(_TASK.c.id == row.id).values(approval_pending=False))
