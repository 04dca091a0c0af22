"""Convert plans, jobs, waits and policies to one format each, and delete routes and outdated sessions.

Stages and warnings get fields for the facts that were only in their text.
"""

import json
import re
from collections.abc import Callable
from copy import deepcopy
from importlib import import_module
from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0033"
down_revision = "0032"

_PLAN_FIELDS = {
    "together": "batches",
    "rescued": "moves_last_copies",
    "settling": "balancing",
    "settling_max_s": "balancing_max_s",
}
_VERSION = r"\b\d{1,3}\.\d{1,3}\.\d{1,3}\b"
_TOPICS_BY_REASON = {
    "Shardlift will change the configuration for ": "configuration_edits",
    "Kibana or OpenSearch Dashboards uses this cluster": "dashboards",
    "Kibana uses this cluster": "kibana",
    " must run between the hops, but the upgrade path does not wait for it": "kibana_between_hops",
    "will be permanently read-only": "read_only_indices",
}
_UNTESTED = "untested authentication methods: "
# These have no owner, are a guest's without a guest's kind, or have a name that does not end with their access key.
_DELETE_OUTDATED_SESSIONS = """
DELETE FROM session
WHERE key_sha256 = '' AND account = ''
OR kind IN ('session', 'link') AND role = 1 AND person LIKE 'guest of %'
OR key_sha256 <> '' AND NOT EXISTS (
    SELECT 1 FROM access_key WHERE session.key_sha256 IN (access_key.token_sha256, access_key.previous_token_sha256)
    AND session.person LIKE '% (key ' || substr(access_key.ak, 1, 8) || ')'
)
"""

type Document = dict[str, Any]


def upgrade() -> None:
    # Schemas 0019 to 0032 still accepted new routes.
    import_module("shardlift.store.migrations.versions.0019_jobs").convert_routes_to_jobs(op.get_bind())
    op.drop_table("route_hop")
    op.drop_table("route")
    _convert_rows("task", _convert_task, sa.column("plan", sa.JSON), sa.column("policy", sa.JSON))
    job_columns = sa.column("request", sa.JSON), sa.column("rebuilds", sa.JSON), sa.column("reindex", sa.Boolean)
    _convert_rows("job", _convert_job, *job_columns)
    op.execute(_DELETE_OUTDATED_SESSIONS)


def _convert_rows(name: str, convert: Callable[[Document], None], *columns: sa.ColumnClause[Any]) -> None:
    """Let `convert` edit each task or job. Rows are read one at a time, because a plan can have megabytes."""
    connection = op.get_bind()
    table = sa.table(name, sa.column("id"), sa.column("waiting_for"), *columns)
    for row_id in connection.scalars(sa.select(table.c.id)).all():
        stored = connection.execute(sa.select(table).where(table.c.id == row_id)).one()._asdict()
        row = deepcopy(stored)
        convert(row)
        row["waiting_for"] = _convert_wait(row["waiting_for"])
        if changed := {column: value for column, value in row.items() if value != stored[column]}:
            connection.execute(sa.update(table).where(table.c.id == row_id).values(changed))


def _convert_task(task: Document) -> None:
    plan = task["plan"] = _rename_plan_fields(task["plan"])
    plan["batches"] = [[_rename_plan_fields(node) for node in batch] for batch in plan["batches"]]
    plan["stages"] = [_convert_stage(line) for line in plan.get("stages", ())]
    for finding in plan.get("findings", ()):
        _add_finding_fields(finding)
    _split_host_command(task["policy"])


def _convert_job(job: Document) -> None:
    job["reindex"] = job["reindex"] or job["request"].get("system_indices", False)
    for rebuild in job["rebuilds"]:
        rebuild.setdefault("index", rebuild["new"])  # a system index keeps its name
    _split_host_command(job["request"]["policy"])


def _rename_plan_fields(document: Document) -> Document:
    return {_PLAN_FIELDS.get(name, name): value for name, value in document.items()}


def _convert_stage(line: str | Document) -> Document:
    if not isinstance(line, str):
        return line
    name, _, text = line.partition(": ")
    if name != "Rehearsal" or re.match("passed on (?!only )", text):
        result = "passed"
    else:
        result = "failed" if text.startswith("failed on ") else "inconclusive"
    return {"name": name, "text": text, "result": result}


def _add_finding_fields(finding: Document) -> None:
    for text, topic in _TOPICS_BY_REASON.items():
        if finding["reason"].startswith(text) or finding["reason"].endswith(text):
            finding["topic"] = topic
    if len(versions := re.findall(_VERSION, finding["reason"])) == 1:
        finding["version"] = versions[0]
    if match := re.search(rf"While on \w+ ({_VERSION})", finding["remedy"]):
        finding["remedy_version"] = match[1]
    if finding["evidence"].startswith(_UNTESTED):
        finding["names"] = re.split(r"(?<=\)), ", finding["evidence"].removeprefix(_UNTESTED))


def _split_host_command(policy: Document) -> None:
    """Separate the program from the placeholder for its arguments."""
    if policy.get("host_command_id"):
        policy["host_command"] = " ".join(policy["host_command"]).rsplit(" ", 1)


def _convert_wait(text: str | None) -> str | None:
    if not text:
        return None
    wait = json.loads(text) if text.startswith("{") else _parse_plain_wait(text)
    if "stages" in wait:
        wait["stages"] = [_convert_stage(line) for line in wait["stages"]]
    return json.dumps(wait)


def _parse_plain_wait(text: str) -> Document:
    if match := re.search(r"`shardlift task (?:policy|resume) ([\w-]{1,64})", text):
        if text.startswith("its maintenance window"):
            return {"task_id": match[1], "waiting_for": text.partition("; to go on")[0], "kind": "window"}
        if text.startswith("it is paused"):
            return {"task_id": match[1], "waiting_for": "an operator to resume it", "kind": "pause"}
        if text.startswith("paused by its gates, "):
            closed = text.removeprefix("paused by its gates, ").partition(": put right")[0]
            reason = f"an operator to reduce the load and resume the task; its gates were {closed}"
            return {"task_id": match[1], "waiting_for": reason, "kind": "pause"}
    return {"waiting_for": text, "kind": "other"}
