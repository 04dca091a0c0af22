"""Adaptive control of the shard recovery rate limit, which is raised while no node is busy.

The limit (`indices.recovery.max_bytes_per_sec`) protects clients. Shardlift doubles it only while every node has spare
capacity, and halves it as soon as one is busy. If a node's load is unknown, the original limit is restored.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from shardlift.model import Gates, ObservedNode
from shardlift.planning.gates import check_gate_limits
from shardlift.planning.rules.cluster_state import list_load_metrics

RECOVERY_LIMIT = "indices.recovery.max_bytes_per_sec"
_UNITS = {"b": 0, "k": 1, "kb": 1, "m": 2, "mb": 2, "g": 3, "gb": 3, "t": 4, "tb": 4, "p": 5, "pb": 5}
_SIZE = re.compile(r"(\d{1,15}(?:\.\d{1,15})?)([a-z]{1,2})")
# A node is busy at the thresholds of the load_low rule, and calm below half of them. In between, the limit is left
# unchanged. Recoveries add load themselves, so it would otherwise oscillate.
_CALM_SHARE = 0.5
# Healthy heap usage fluctuates below 75%.
_HEAP_CALM_PERCENT = 75
_HEAP_BUSY_PERCENT = 85
# The limit is not raised while a latency gate is close to its threshold.
_LATENCY_CALM_SHARE = 0.8
_LATENCIES = frozenset({"search_latency_ms", "write_latency_ms"})
# Slower recoveries do not help a full disk.
_NON_LOAD_GATES = frozenset({"disk_percent"})
# By default, Elasticsearch derives the limit from the memory size on nodes that have only these data tiers.
_MEMORY_BASED_TIERS = frozenset({"data_cold", "data_frozen"})


class LoadLevel(StrEnum):
    """The load level of the nodes. `ALARM` means that a node's load is unknown or exceeds one of the task's gates."""

    CALM = "calm"
    FAIR = "fair"
    BUSY = "busy"
    ALARM = "alarm"


@dataclass(frozen=True, slots=True)
class LoadAssessment:
    """The load level of the busiest node.

    `reason` gives the node name and the metric. It is empty if the level is `CALM`.
    """

    load: LoadLevel
    reason: str = ""


def compute_next_recovery_limit(base_bytes: int, current_bytes: int, load: LoadLevel, factor: int) -> int:
    """Return the next recovery limit in bytes per second, between `base_bytes` and `factor` times that value."""
    wanted = {
        LoadLevel.CALM: current_bytes * 2,
        LoadLevel.FAIR: current_bytes,
        LoadLevel.BUSY: current_bytes // 2,
        LoadLevel.ALARM: base_bytes,
    }[load]
    return max(base_bytes, min(wanted, base_bytes * factor))


def assess_load(before: tuple[ObservedNode, ...], now: tuple[ObservedNode, ...], gates: Gates) -> LoadAssessment:
    """Classify the cluster load from two readings of the node statistics.

    `before` may be empty, but the result is `CALM` only if every node appears in both readings. Latency thresholds come
    only from the task's gates, because only the operator knows what latency is acceptable.
    """
    if not now:
        return LoadAssessment(LoadLevel.ALARM, "the node load is unknown")
    earlier = {node.name: node for node in before}
    limits = {name: limit for name, limit in gates.limits.items() if name not in _NON_LOAD_GATES}
    tighter = {name: limit * _LATENCY_CALM_SHARE for name, limit in limits.items() if name in _LATENCIES}
    checks = (
        (LoadLevel.ALARM, _describe_missing_metrics(now)),
        (LoadLevel.ALARM, _describe_closed_gates(earlier, now, limits)),
        (LoadLevel.BUSY, _describe_exceeded_thresholds(earlier, now, calm=False)),
        (LoadLevel.FAIR, _describe_exceeded_thresholds(earlier, now, calm=True)),
        (LoadLevel.FAIR, _describe_closed_gates(earlier, now, tighter)),
        (LoadLevel.FAIR, (f"{node.name} has just joined" for node in now if node.name not in earlier)),
    )
    return next(
        (LoadAssessment(load, reason) for load, reasons in checks for reason in reasons), LoadAssessment(LoadLevel.CALM)
    )


def find_base_recovery_limit(
    chosen: str | None, configured: Mapping[str, str | None], default: str | None, nodes: tuple[ObservedNode, ...]
) -> int | None:
    """Return the recovery limit of all nodes in bytes per second, or None if it is unlimited or not uniform.

    `chosen`: the cluster setting, if any.
    `configured`: the value in the configuration file of each node that responded, by node name.
    `default`: the engine's default.
    """
    if chosen is not None:
        return parse_recovery_limit(chosen)
    if any(node.name not in configured for node in nodes):
        return None
    texts = {configured[node.name] for node in nodes}
    if len(texts) != 1:
        return None
    (text,) = texts
    if text is None and any(_has_memory_based_limit(node) for node in nodes):
        return None
    return parse_recovery_limit(text or default or "")


def format_recovery_limit(size_bytes: int) -> str:
    """Format a recovery rate limit with the unit `b` (bytes).

    Operators do not use that unit, so it lets Shardlift distinguish its own setting from theirs.
    """
    return f"{size_bytes}b"


def parse_recovery_limit(text: str) -> int | None:
    """Parse a limit such as `40mb` into bytes. Return None if it is invalid or unlimited."""
    match = _SIZE.fullmatch(text.strip().lower())
    if match is None or match[2] not in _UNITS:
        return None
    return int(float(match[1]) * 1024 ** _UNITS[match[2]]) or None


def _has_memory_based_limit(node: ObservedNode) -> bool:
    data = {role for role in node.roles if role == "data" or role.startswith("data_")}
    return bool(data) and data <= _MEMORY_BASED_TIERS


def _iter_metrics(node: ObservedNode) -> Iterator[tuple[str, float | None, float, float]]:
    """Yield the name, value, calm threshold and busy threshold of each load metric."""
    for metric, value, limit in list_load_metrics(node):
        yield metric, value, limit * _CALM_SHARE, limit
    yield "heap percent", node.heap_used_percent, _HEAP_CALM_PERCENT, _HEAP_BUSY_PERCENT


def _describe_missing_metrics(nodes: tuple[ObservedNode, ...]) -> Iterator[str]:
    for node in nodes:
        yield from (f"{node.name}: {metric} is unknown" for metric, value, _, _ in _iter_metrics(node) if value is None)
        if node.rejected_total is None:
            yield f"{node.name}: the number of rejections is unknown"


def _describe_exceeded_thresholds(
    earlier: Mapping[str, ObservedNode], nodes: tuple[ObservedNode, ...], *, calm: bool
) -> Iterator[str]:
    for node in nodes:
        for metric, value, calm_below, busy_from in _iter_metrics(node):
            limit = calm_below if calm else busy_from
            if value is not None and value >= limit:
                yield f"{node.name}: {metric} is {value:.2f}, the limit is {limit:g}"
        before = earlier.get(node.name, node)
        if (node.rejected_total or 0) > (before.rejected_total or 0):
            yield f"{node.name}: requests were rejected"


def _describe_closed_gates(
    earlier: Mapping[str, ObservedNode], nodes: tuple[ObservedNode, ...], limits: Mapping[str, float]
) -> Iterator[str]:
    for finding in check_gate_limits(earlier, nodes, limits):
        yield f"{finding.rule}: {finding.subject}: {finding.evidence}"
