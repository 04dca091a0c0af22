"""Move the output of host commands, scripts and hooks out of the tasks, which every key of the project can read.

`ProgramOutputStore.encrypt_migrated` then encrypts it. Other quotes of an output are removed.
"""

import json
from collections import defaultdict
from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0037"
down_revision = "0036"

_QUOTE = "; its last output was: "
# The other tables that can quote a program's output: their key, text columns and JSON columns.
_QUOTING = {
    "task": (["id"], ["fail_message", "waiting_for"], []),
    "job": (["id"], ["waiting_for"], ["error", "progress"]),
    "setting_change": (["id"], ["note"], []),
    "interruption": (["id"], ["reason"], []),
    "notice": (["task_id", "event", "channel"], [], ["content"]),
}
_STEP = sa.table(
    "step",
    *map(sa.column, ("task_id", "position", "node", "order", "attempts", "desc")),
    *(sa.column(name, sa.JSON) for name in ("evidence", "progress")),
)


def upgrade() -> None:
    connection = op.get_bind()
    if connection.dialect.name == "sqlite":
        connection.exec_driver_sql("PRAGMA secure_delete = ON")
    table = op.create_table(
        "program_output",
        sa.Column("task_id", sa.String(36), sa.ForeignKey("task.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("node", sa.String(128), primary_key=True),
        sa.Column("order", sa.Integer(), primary_key=True),
        sa.Column("attempt", sa.Integer(), nullable=False),
        sa.Column("lines", sa.Text(), nullable=False),
    )
    quotes = _move_outputs(connection, table)
    for name in _QUOTING:
        _remove_quotes(connection, name, quotes)


def _move_outputs(connection: sa.Connection, to: sa.Table) -> dict[str, set[str]]:
    """Move the output of each sub-step. Return the exact quotes in their errors, by task."""
    quotes = defaultdict[str, set[str]](set)
    query = sa.select(_STEP).where(_contains("output", _STEP.c.desc, _STEP.c.evidence, _STEP.c.progress))
    for row in connection.execute(query).all():
        evidence = dict(row.evidence)
        quote = str(evidence.get("error", "")).partition(_QUOTE)[2]
        desc = row.desc.partition("; output: ")[0] if "output" in evidence else row.desc
        desc, _, rest = desc.partition(_QUOTE)
        _, remedy, advice = row.desc.rpartition(f"; remedy: {evidence.get('remedy')}")
        if desc != row.desc and remedy:
            desc += remedy + advice
        if quote:
            quotes[row.task_id].add(quote)
        if lines := _take_lines(evidence) or [*filter(None, [quote or rest])]:
            key = {"task_id": row.task_id, "node": row.node, "order": row.order}
            connection.execute(sa.insert(to).values(**key, attempt=row.attempts, lines=json.dumps(lines)))
        values = {"desc": desc, "evidence": _cut(evidence, set()), "progress": _cut(row.progress, set())}
        connection.execute(
            sa.update(_STEP).where(_STEP.c.task_id == row.task_id, _STEP.c.position == row.position).values(values)
        )
    return quotes


def _take_lines(evidence: dict[str, Any]) -> list[str]:
    """Remove the output from the evidence, and return it. A host command's `run` and `reboot` have one each."""
    lines: list[str] = []
    for result in (evidence, evidence.get("run"), evidence.get("reboot")):
        if isinstance(result, dict):
            output = result.pop("output", "")
            lines += result.pop("output_lines", [output] if output else [])
    return lines


def _remove_quotes(connection: sa.Connection, name: str, quotes: dict[str, set[str]]) -> None:
    keys, texts, documents = _QUOTING[name]
    columns = [*map(sa.column, keys + texts), *(sa.column(column, sa.JSON(none_as_null=True)) for column in documents)]
    table = sa.table(name, *columns)
    query = sa.select(table).where(_contains(_QUOTE, *(table.c[column] for column in texts + documents)))
    for row in connection.execute(query).mappings().all():
        known = quotes.get(row["id"], set()) if name == "task" else set()
        values = {column: _cut(row[column], known) for column in texts + documents}
        connection.execute(sa.update(table).where(*(table.c[key] == row[key] for key in keys)).values(values))


def _contains(text: str, *columns: sa.ColumnClause[Any]) -> sa.ColumnElement[bool]:
    return sa.or_(*(sa.cast(column, sa.Text).contains(text) for column in columns))


def _cut(value: Any, known: set[str]) -> Any:
    """Remove quoted output. Nothing marks its end, so the text after it stays only if the quote is a `known` one."""
    if isinstance(value, dict):
        return {name: _cut(item, known) for name, item in value.items()}
    if isinstance(value, list):
        return [_cut(item, known) for item in value]
    if not isinstance(value, str):
        return value
    before, _, rest = value.partition(_QUOTE)
    quote = max((quote for quote in known if rest.startswith(f"{quote}; ")), key=len, default=None)
    return before if quote is None else before + _cut(rest.removeprefix(quote), known)
