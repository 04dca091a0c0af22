"""Hide the arguments of hooks and host commands, and end the sessions that an empty list of viewers has allowed.

Host commands move to their own table. `HostCommandStore.encrypt_migrated` then encrypts them.
"""

import json
import uuid
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import Any

import sqlalchemy as sa
from alembic import op

from shardlift.model.secret_arguments import HIDDEN, hide_arguments, mask_arguments

revision = "0032"
down_revision = "0031"

_OUTPUT_PREFIX = "its last output was: "
_OF_CLUSTER = "cluster_id = :cluster"
_OF_TASKS = "task_id IN (SELECT id FROM task WHERE cluster_id = :cluster)"
# The tables that can quote a program's output: their filter, key, text columns and JSON columns.
_QUOTING = {
    "task": (_OF_CLUSTER, ["id"], ["fail_message", "waiting_for"], []),
    "job": (_OF_CLUSTER, ["id"], ["waiting_for"], ["error"]),
    "setting_change": (_OF_CLUSTER, ["id"], ["note"], []),
    "step": (_OF_TASKS, ["task_id", "position"], ["desc"], ["evidence", "progress"]),
    "interruption": (_OF_TASKS, ["id"], ["reason"], []),
    "notice": (_OF_TASKS, ["task_id", "event", "channel"], [], ["content"]),
}
_PROVIDER_VIEWERS = "kind IN ('session', 'link') AND role = 1 AND key_sha256 = '' AND account NOT IN ('', 'owner')"

Commands = dict[str, set[tuple[str, ...]]]


def upgrade() -> None:
    connection = op.get_bind()
    if connection.dialect.name == "sqlite":
        connection.exec_driver_sql("PRAGMA secure_delete = ON")
    # A route can have a host command too.
    import_module("shardlift.store.migrations.versions.0019_jobs").convert_routes_to_jobs(connection)
    table = op.create_table(
        "host_command",
        sa.Column("id", sa.String(32), primary_key=True),
        sa.Column("cluster_id", sa.String(36), sa.ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False),
        sa.Column("argv", sa.Text(), nullable=False),
    )
    op.create_index("ix_host_command_cluster_id", "host_command", ["cluster_id"])
    commands: Commands = defaultdict(set)
    _hide_hook_arguments(connection, commands)
    _move_host_commands(connection, table, commands, "task", "policy", lambda policy: policy)
    _move_host_commands(connection, table, commands, "job", "request", lambda request: request.get("policy", {}))
    for cluster_id, known in commands.items():
        for name in _QUOTING:
            _mask_outputs(connection, name, cluster_id, ["", *(word for argv in known for word in argv[1:])])
    op.execute(f"DELETE FROM session WHERE {_PROVIDER_VIEWERS}")  # noqa: S608  (a constant)


def _hide_hook_arguments(connection: sa.Connection, commands: Commands) -> None:
    """Hide the arguments in each hook's plain copy. Its encrypted copy has them."""
    cluster = sa.table("cluster", sa.column("id"), sa.column("traffic_hook", sa.JSON))
    for cluster_id, hook in connection.execute(sa.select(cluster)).all():
        if hook and (argv := hook.get("command")):
            commands[cluster_id].add(tuple(argv))
            hidden = hook | {"command": hide_arguments(argv)}
            connection.execute(sa.update(cluster).where(cluster.c.id == cluster_id).values(traffic_hook=hidden))


def _move_host_commands(  # noqa: PLR0917
    connection: sa.Connection,
    to: sa.Table,
    commands: Commands,
    name: str,
    column: str,
    get_policy: Callable[[Any], Any],
) -> None:
    table = sa.table(name, sa.column("id"), sa.column("cluster_id"), sa.column(column, sa.JSON))
    for row_id, cluster_id, document in connection.execute(sa.select(table)).all():
        policy = get_policy(document)
        if len(argv := policy.get("host_command", ())) <= 1:
            continue
        commands[cluster_id].add(tuple(argv))
        policy |= {"host_command": [f"{argv[0]} {HIDDEN}"], "host_command_id": uuid.uuid4().hex}
        values = {"id": policy["host_command_id"], "cluster_id": cluster_id, "argv": json.dumps(argv)}
        connection.execute(sa.insert(to).values(values))
        connection.execute(sa.update(table).where(table.c.id == row_id).values({column: document}))


def _mask_outputs(connection: sa.Connection, name: str, cluster_id: str, argv: Sequence[str]) -> None:
    condition, keys, texts, documents = _QUOTING[name]
    columns = [*map(sa.column, keys + texts), *(sa.column(column, sa.JSON(none_as_null=True)) for column in documents)]
    table = sa.table(name, *columns)
    rows = connection.execute(sa.select(table).where(sa.text(condition)), {"cluster": cluster_id}).mappings().all()
    for row in rows:
        masked = {column: _mask(argv, row[column]) for column in texts + documents}
        if changed := {column: value for column, value in masked.items() if value != row[column]}:
            connection.execute(sa.update(table).where(*(table.c[key] == row[key] for key in keys)).values(changed))


def _mask(argv: Sequence[str], value: Any, key: str = "") -> Any:
    """Mask only quoted output, because an argument can also equal a node name or a version that a task needs."""
    if isinstance(value, dict):
        return {name: _mask(argv, item, name) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(partial(_mask, argv), value))
    if not isinstance(value, str):
        return value
    if key == "output":
        return mask_arguments(value, argv)
    before, prefix, output = value.partition(_OUTPUT_PREFIX)
    return before + prefix + mask_arguments(output, argv)
