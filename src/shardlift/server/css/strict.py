"""Restrictions of the real CSS service, which Shardlift enforces only in `shardlift emulate --strict`.

They are taken from the CSS user guide and API reference, and are listed in docs/css.md.
"""

from collections import Counter

from fastapi import Request

from shardlift.model import MULTI_AZ_CHANGE, Cluster, Image, InstanceType, Node, Task, TaskKind, TaskStatus
from shardlift.model.requests import MigrateRequest
from shardlift.model.values import parse_comma_list
from shardlift.server.errors import BAD_AZ, BAD_PARAMETER, CHECK_FAILED, NOT_RETRYABLE, ApiError, ErrorSpec

_NODES_PER_ZONE_MIN = 2
_TWO_ZONES = 2
_ZONES_MAX = 3
_DATA_NODE_TYPES = (InstanceType.ESS, InstanceType.COLD)


def is_strict(request: Request) -> bool:
    return bool(request.app.state.strict)


def check_upgrade(cluster: Cluster) -> None:
    """Raise ApiError if any zone has only one node of some type."""
    for (zone, kind), count in Counter((node.zone, node.instance_type) for node in cluster.nodes).items():
        if count < _NODES_PER_ZONE_MIN:
            raise _make_strict_mode_error(
                CHECK_FAILED, f"requires two nodes of each type per zone, and {zone} has one {kind} node"
            )


def check_retry(task: Task) -> None:
    """Raise ApiError unless the task has failed. CSS requires this for both retries and aborts."""
    if task.status is not TaskStatus.FAILED or task.aborting:
        state = "was aborted" if task.aborting else f"is {task.status}"
        raise _make_strict_mode_error(NOT_RETRYABLE, f"retries and aborts only a FAILED task, and this one {state}")


def check_abort(task: Task, cluster: Cluster, image: Image | None) -> None:
    """Raise ApiError if aborting would leave mixed versions or an incomplete zone change."""
    crosses = task.kind is TaskKind.UPGRADING and image is not None and image.version != cluster.version
    if task.completed and (crosses or task.kind is TaskKind.AZ_MIGRATION):
        done = f"{len(task.completed)} of {len(task.total)}"
        raise _make_strict_mode_error(
            NOT_RETRYABLE, f"aborts such a task only before the first node has finished, and {done} have"
        )


def check_zones(cluster: Cluster, request: MigrateRequest) -> None:
    """Raise ApiError if the request violates the CSS restrictions on adding zones."""
    if request.migrate_type != MULTI_AZ_CHANGE:
        return
    current = {node.zone for node in cluster.nodes}
    target = {*parse_comma_list(request.target)}
    if omitted := sorted(current - target):
        raise _make_strict_mode_error(
            BAD_AZ, f"keeps all current zones in a {MULTI_AZ_CHANGE}, and target_az omits {omitted[0]}"
        )
    if len(target) > _ZONES_MAX:
        raise _make_strict_mode_error(
            BAD_AZ, f"allows at most {_ZONES_MAX} zones per cluster, and target_az has {len(target)}"
        )
    if len(current) > 1:
        return
    if request.inst_type != "all":
        raise _make_strict_mode_error(BAD_PARAMETER, "spreads a single-zone cluster only with the inst_type all")
    data = sum(node.instance_type in _DATA_NODE_TYPES for node in cluster.nodes)
    if len(target) == _TWO_ZONES and data < _NODES_PER_ZONE_MIN * len(target):
        raise _make_strict_mode_error(
            CHECK_FAILED, f"expands from one zone to two only with two data nodes in each, and there are {data}"
        )


def check_replacement(cluster: Cluster, node: Node) -> None:
    """Raise ApiError if the node to replace is the only data node in its zone."""
    data_nodes = [
        other for other in cluster.nodes if other.zone == node.zone and other.instance_type in _DATA_NODE_TYPES
    ]
    if data_nodes == [node]:
        raise _make_strict_mode_error(
            CHECK_FAILED, f"replaces a data node only if its zone has another one, and {node.zone} has none"
        )


def check_task_kind(kind: TaskKind) -> None:
    """Raise ApiError for a task kind that CSS cannot list."""
    if kind not in {TaskKind.UPGRADING, TaskKind.AZ_MIGRATION}:
        raise _make_strict_mode_error(BAD_PARAMETER, f"has no action_mode {kind}")


def _make_strict_mode_error(spec: ErrorSpec, restriction: str) -> ApiError:
    return ApiError(spec, f"CSS {restriction}. This emulator is in strict mode, so it also rejects the request.")
