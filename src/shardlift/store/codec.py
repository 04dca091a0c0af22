"""Conversion between database rows or JSON and the dataclasses in `model`. Pydantic maps fields by name."""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, astuple, replace
from datetime import datetime
from functools import cache, lru_cache
from typing import Any

from pydantic import TypeAdapter
from sqlalchemy import Column, Row, Select, Table, Text, cast, select

from shardlift.model import (
    Cluster,
    Node,
    Plan,
    Policy,
    RollbackData,
    StepRow,
    Task,
    Version,
    Wait,
    Window,
)
from shardlift.model.breakage import Breakage
from shardlift.model.held_canary import HeldCanary
from shardlift.model.requests import UpgradeRequest
from shardlift.model.upgrade_periods import UpgradePeriod, UpgradePeriods
from shardlift.model.verification import NO_VERIFICATIONS, Verifications

_NODE_CACHE_SIZE = 4096
_CLUSTER_CACHE_SIZE = 256


@cache
def _get_adapter(kind: Any) -> TypeAdapter[Any]:
    """Return the Pydantic adapter for a type. Adapters are built on demand, because each takes milliseconds."""
    return TypeAdapter(kind)


def from_row[T](kind: Callable[..., T], row: Row[Any], **other: object) -> T:
    """Build a dataclass from a database row. Keyword arguments override or add fields."""
    instance: T = _get_adapter(kind).validate_python({**row._mapping, **other})  # noqa: SLF001  (public API)
    return instance


def to_row(table: Table, value: object, **other: object) -> dict[str, object]:
    """Return the dataclass attributes that match the table's columns. Keyword arguments override or add columns."""
    names = [column.name for column in table.columns if hasattr(value, column.name)]
    return {name: getattr(value, name) for name in names} | other


def from_json[T](kind: Callable[..., T], text: str) -> T:
    instance: T = _get_adapter(kind).validate_json(text)
    return instance


def to_json(value: object) -> str:
    kind: Any = type(value)
    return _get_adapter(kind).dump_json(value).decode()


def select_with_raw_json(column: Column[Any]) -> Select[Any]:
    """Build a query for all columns of a table, with the given JSON column cast to text.

    This lets callers skip parsing the JSON if they have already cached the parsed value.
    """
    return select(*(cast(col, Text).label(col.name) if col is column else col for col in column.table.columns))


@lru_cache(maxsize=_NODE_CACHE_SIZE)
def decode_node(row: Row[Any]) -> Node:
    """Build a node from a database row in which the roles are JSON text.

    The result is cached, because node rows are polled but rarely change.
    """
    return from_row(Node, row, roles=json.loads(row.roles))


def decode_cluster(row: Row[Any], nodes: Iterable[Node], busy_with: str | None) -> Cluster:
    version = Version.parse(row.version)
    snapshots = row.snapshot_settings or {}
    other = {"busy_with": busy_with, "snapshots": snapshots, "kept": row.kept and from_json(RollbackData, row.kept)}
    other["held_canary"] = row.canary_node and HeldCanary(row.canary_node, row.canary_task_id, row.canary_old_image_id)
    other["upgrade_periods"] = decode_upgrade_periods(row.mixed_versions)
    other["breakages"] = decode_breakages(row.broken)
    verifications = decode_verifications(row.repository_verifications)
    return from_row(Cluster, row, version=version, nodes=tuple(nodes), verifications=verifications, **other)


def decode_breakages(text: str | None) -> tuple[Breakage, ...]:
    return from_json(tuple[Breakage, ...], text) if text else ()


def encode_breakages(breakages: Iterable[Breakage]) -> str | None:
    return json.dumps(entries) if (entries := [asdict(breakage) for breakage in breakages]) else None


def encode_held_canary(held: HeldCanary | None) -> dict[str, str | None]:
    """Return the values of the cluster's columns."""
    columns = "canary_node", "canary_task_id", "canary_old_image_id"
    return dict.fromkeys(columns) if held is None else dict(zip(columns, astuple(held), strict=True))


@lru_cache(maxsize=_CLUSTER_CACHE_SIZE)
def decode_verifications(text: str | None) -> Verifications:
    """Parse a cluster's stored repository verification results.

    The parsed value is cached, because the results can list thousands of snapshots and rarely change.
    """
    return from_json(Verifications, text) if text else NO_VERIFICATIONS


def encode_upgrade_periods(periods: UpgradePeriods) -> str:
    return _get_adapter(tuple[UpgradePeriod, ...]).dump_json(periods).decode()


def decode_upgrade_periods(text: str | None) -> UpgradePeriods:
    periods: UpgradePeriods = _get_adapter(tuple[UpgradePeriod, ...]).validate_json(text) if text else ()
    return periods


def decode_task(row: Row[Any], steps: tuple[StepRow, ...], plan: Plan | None = None) -> Task:
    """Build a task from a row whose plan is JSON text. Pass `plan` to avoid parsing it again."""
    plan = plan or decode_plan(json.loads(row.plan))
    policy = decode_policy(row.policy)
    wait = decode_wait(row.waiting_for, row.hold_until)
    return replace(from_row(Task, row, plan=plan, policy=policy, between_nodes=wait), steps=steps)


def encode_wait(wait: Wait | None) -> str | None:
    return None if wait is None else json.dumps(wait.as_progress())


def decode_wait(text: str | None, until: datetime | None) -> Wait | None:
    """Parse the stored wait reason of a task or job."""
    wait = None if text is None else Wait.from_progress(json.loads(text))
    return None if wait is None else replace(wait, until=until)


def decode_spare_node(text: str) -> Node:
    """Parse the spare node stored in an undo log entry."""
    return from_json(Node, text)


def encode_plan(plan: Plan) -> dict[str, object]:
    document: dict[str, object] = _get_adapter(Plan).dump_python(plan, mode="json")
    return document


def decode_plan(data: Mapping[str, Any]) -> Plan:
    plan: Plan = _get_adapter(Plan).validate_python(data)
    return plan


def encode_policy(policy: Policy) -> dict[str, object]:
    document: dict[str, object] = _get_adapter(Policy).dump_python(policy, mode="json")
    return document | {"windows": [str(window) for window in policy.windows]}


def decode_policy(data: Mapping[str, Any]) -> Policy:
    windows = tuple(Window.parse(text) for text in data.get("windows", ()))
    policy: Policy = _get_adapter(Policy).validate_python({**data, "windows": windows})
    return policy


def encode_request(request: UpgradeRequest) -> dict[str, object]:
    """Convert an upgrade request to JSON-serializable data.

    Path options are omitted, because a job stores them in its `images`, `snapshot` and `reindex` columns.
    """
    omitted = {"policy", "via", "snapshot", "reindex"}
    document: dict[str, object] = _get_adapter(UpgradeRequest).dump_python(request, mode="json", exclude=omitted)
    return document | {"policy": encode_policy(request.policy)}


def decode_request(data: Mapping[str, Any]) -> UpgradeRequest:
    request: UpgradeRequest = _get_adapter(UpgradeRequest).validate_python(
        {**data, "policy": decode_policy(data["policy"])}
    )
    return request
