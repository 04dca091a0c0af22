"""Turn rows and stored JSON into the frozen data of `model`, and back. Pydantic maps the fields by their names."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from datetime import datetime
from functools import cache, lru_cache
from typing import Any, TypeVar

from pydantic import TypeAdapter
from sqlalchemy import Column, Row, Select, Table, Text, cast, select

from shardlift.model import Cluster, Kept, Node, Plan, Policy, StepRow, Task, Version, Wait, WaitKind, Window, paused
from shardlift.model.requests import UpgradeRequest
from shardlift.model.verification import NO_VERIFICATIONS, Verifications

T = TypeVar("T")

# Fields of plans, and their names in homes of earlier versions.
_RENAMED = {"rescued": "moves_last_copies", "settling": "balancing", "settling_max_s": "balancing_max_s"}
_NODES_KEPT = 4096
_CLUSTERS_KEPT = 256


@cache
def _adapter(kind: Any) -> TypeAdapter[Any]:
    """Return the mapping of a dataclass. To make it takes milliseconds, and many commands need few of them."""
    return TypeAdapter(kind)


def from_row(kind: Callable[..., T], row: Row[Any], **other: object) -> T:
    """Return the dataclass with the columns of the row. `other` replaces them, or has further fields."""
    made: T = _adapter(kind).validate_python({**row._mapping, **other})  # noqa: SLF001  (its public name)
    return made


def to_row(table: Table, value: object, **other: object) -> dict[str, object]:
    """Return the columns that the dataclass has as fields. `other` replaces them, or has further columns."""
    names = [column.name for column in table.columns if hasattr(value, column.name)]
    return {name: getattr(value, name) for name in names} | other


def from_json(kind: Callable[..., T], text: str) -> T:
    made: T = _adapter(kind).validate_json(text)
    return made


def to_json(value: object) -> str:
    kind: Any = type(value)
    return _adapter(kind).dump_json(value).decode()


def with_text_of(column: Column[Any]) -> Select[Any]:
    """Select whole rows, with this JSON column as its text. So only those readers parse it that do not know it yet."""
    return select(*(cast(one, Text).label(one.name) if one is column else one for one in column.table.columns))


@lru_cache(maxsize=_NODES_KEPT)
def node_from(row: Row[Any]) -> Node:
    """Return the node of a row with the text of its roles. Clients poll clusters whose rows rarely change."""
    return from_row(Node, row, roles=json.loads(row.roles))


def cluster_from(row: Row[Any], nodes: Iterable[Node], busy_with: str | None) -> Cluster:
    version, snapshots = Version.parse(row.version), row.snapshot_settings or {}
    other = {"busy_with": busy_with, "snapshots": snapshots, "kept": row.kept and from_json(Kept, row.kept)}
    verifications = verifications_from(row.repository_verifications)
    return from_row(Cluster, row, version=version, nodes=tuple(nodes), verifications=verifications, **other)


@lru_cache(maxsize=_CLUSTERS_KEPT)
def verifications_from(text: str | None) -> Verifications:
    """Parse a cluster's repository verifications. They can list thousands of snapshots, and rarely change."""
    return from_json(Verifications, text) if text else NO_VERIFICATIONS


def task_from(row: Row[Any], steps: tuple[StepRow, ...], plan: Plan | None = None) -> Task:
    """Return the task of a row with the text of its plan. `plan`: its plan, if the caller has read it before."""
    plan = plan or plan_from(json.loads(row.plan))
    policy, waits = policy_from(row.policy), wait_from(row.waiting_for, row.hold_until)
    return replace(from_row(Task, row, plan=plan, policy=policy, between_nodes=waits), steps=steps)


def wait_to_text(waits: Wait | None) -> str | None:
    return None if waits is None else json.dumps(waits.as_progress())


def wait_from(text: str | None, until: datetime | None) -> Wait | None:
    """Return the wait of a task or a job. Earlier versions stored a text for people."""
    if text is None:
        return None
    waits = Wait.from_progress(json.loads(text)) if text.startswith("{") else _earlier_wait(text)
    return None if waits is None else replace(waits, until=until)


def _earlier_wait(text: str) -> Wait | None:
    """Return the wait of such a text. A task at rest keeps it until it goes on, which can take days."""
    found = re.search(r"`shardlift task (?:policy|resume) ([\w-]{1,64})", text)
    if found and text.startswith("its maintenance window"):
        return Wait(WaitKind.WINDOW, text.partition("; to go on")[0], {"task_id": found[1]})
    if found and text.startswith("it is paused"):
        return paused(found[1])
    if found and text.startswith("paused by its gates, "):
        closed = text.removeprefix("paused by its gates, ").partition(": put right")[0]
        reason = f"an operator to reduce the load and resume the task; its gates were {closed}"
        return Wait(WaitKind.PAUSE, reason, {"task_id": found[1]})
    return Wait.from_progress({"waiting_for": text})


def spare_from(text: str) -> Node:
    """Return the spare node that a row of the undo log describes."""
    return from_json(Node, text)


def plan_to_json(plan: Plan) -> dict[str, object]:
    """A worker of an earlier release would treat a downtime as a rolling upgrade. So it cannot read such a plan."""
    document: dict[str, object] = _adapter(Plan).dump_python(plan, mode="json")
    if plan.downtime:
        document["together"] = document.pop("batches")
    return document


def plan_from(data: Mapping[str, Any]) -> Plan:
    batches = [[_renamed(node) for node in batch] for batch in data.get("together") or data["batches"]]
    plan: Plan = _adapter(Plan).validate_python({**_renamed(data), "batches": batches})
    return plan


def _renamed(data: Mapping[str, Any]) -> dict[str, Any]:
    return {_RENAMED.get(name, name): value for name, value in data.items()}


def policy_to_json(policy: Policy) -> dict[str, object]:
    return {**_adapter(Policy).dump_python(policy, mode="json"), "windows": [str(window) for window in policy.windows]}


def policy_from(data: Mapping[str, Any]) -> Policy:
    windows = tuple(Window.parse(text) for text in data.get("windows", ()))
    policy: Policy = _adapter(Policy).validate_python({**data, "windows": windows})
    return policy


def request_to_json(request: UpgradeRequest) -> dict[str, object]:
    """Omit the path options, which a job stores in its columns `images`, `snapshot` and `reindex`."""
    omitted = {"policy", "via", "snapshot", "reindex"}
    document: dict[str, object] = _adapter(UpgradeRequest).dump_python(request, mode="json", exclude=omitted)
    return document | {"policy": policy_to_json(request.policy)}


def request_from(data: Mapping[str, Any]) -> UpgradeRequest:
    request: UpgradeRequest = _adapter(UpgradeRequest).validate_python({**data, "policy": policy_from(data["policy"])})
    return request
