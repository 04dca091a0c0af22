"""Adaptive control of the shard recovery rate limit, which is raised while no node is busy.

The limit (`indices.recovery.max_bytes_per_sec`) protects clients. Shardlift doubles it only while every node has spare
capacity, and halves it as soon as one is busy. If a node's load is unknown, the original limit is restored.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from shardlift.model import Gates, NodeSeen
from shardlift.planning.gates import closed_gates
from shardlift.planning.rules.cluster_state import load_figures

RECOVERY_LIMIT = "indices.recovery.max_bytes_per_sec"
_UNITS = {"b": 0, "k": 1, "kb": 1, "m": 2, "mb": 2, "g": 3, "gb": 3, "t": 4, "tb": 4, "p": 5, "pb": 5}
_SIZE = re.compile(r"(\d{1,15}(?:\.\d{1,15})?)([a-z]{1,2})")
# A node is busy at the thresholds of the load_low rule, and calm below half of them. In between, the limit is left
# unchanged. Recoveries add load themselves, so it would otherwise oscillate.
_CALM_SHARE = 0.5
# Healthy heap usage fluctuates below 75%.
_HEAP_CALM_PERCENT, _HEAP_BUSY_PERCENT = 75, 85
# The limit is not raised while a latency gate is close to its threshold.
_LATENCY_CALM_SHARE = 0.8
_LATENCIES = frozenset({"search_latency_ms", "write_latency_ms"})
# Slower recoveries do not help a full disk.
_NO_LOAD = frozenset({"disk_percent"})
# By default, Elasticsearch derives the limit from the memory size on nodes that have only these data tiers.
_OWN_LIMIT = frozenset({"data_cold", "data_frozen"})


class Load(StrEnum):
    """The load level of the nodes. `ALARM` means that a node's load is unknown or exceeds one of the task's gates."""

    CALM = "calm"
    FAIR = "fair"
    BUSY = "busy"
    ALARM = "alarm"


@dataclass(frozen=True, slots=True)
class LoadSeen:
    """The load level of the busiest node. `why` gives the node name and the metric, unless all nodes are calm."""

    load: Load
    why: str = ""


def next_limit_bytes(base_bytes: int, present_bytes: int, load: Load, factor: int) -> int:
    """Return the next recovery limit in bytes per second, between `base_bytes` and `factor` times that value."""
    wanted = {
        Load.CALM: present_bytes * 2,
        Load.FAIR: present_bytes,
        Load.BUSY: present_bytes // 2,
        Load.ALARM: base_bytes,
    }[load]
    return max(base_bytes, min(wanted, base_bytes * factor))


def judge_load(before: tuple[NodeSeen, ...], now: tuple[NodeSeen, ...], gates: Gates) -> LoadSeen:
    """Classify the cluster load between two readings.

    `before` may be empty, but CALM requires both readings of every node. Latency is limited only by the task's gates,
    because only the operator knows what counts as slow.
    """
    if not now:
        return LoadSeen(Load.ALARM, "the node load is unknown")
    earlier = {node.name: node for node in before}
    limits = {name: limit for name, limit in gates.limits.items() if name not in _NO_LOAD}
    tighter = {name: limit * _LATENCY_CALM_SHARE for name, limit in limits.items() if name in _LATENCIES}
    asked = (
        (Load.ALARM, _unknown(now)),
        (Load.ALARM, _closed(earlier, now, limits)),
        (Load.BUSY, _above(earlier, now, calm=False)),
        (Load.FAIR, _above(earlier, now, calm=True)),
        (Load.FAIR, _closed(earlier, now, tighter)),
        (Load.FAIR, (f"{node.name} has just joined" for node in now if node.name not in earlier)),
    )
    return next((LoadSeen(load, why) for load, found in asked for why in found), LoadSeen(Load.CALM))


def base_limit_bytes(
    chosen: str | None, configured: Mapping[str, str | None], default: str | None, nodes: tuple[NodeSeen, ...]
) -> int | None:
    """Return the recovery limit of all nodes in bytes per second, or None if it is unlimited or not uniform.

    `chosen`: the cluster setting, if any.
    `configured`: the value in the configuration file of each node that responded, by node name.
    `default`: the engine's default.
    """
    if chosen is not None:
        return limit_bytes(chosen)
    if any(node.name not in configured for node in nodes):
        return None
    texts = {configured[node.name] for node in nodes}
    if len(texts) != 1:
        return None
    (text,) = texts
    if text is None and any(_own_limit(node) for node in nodes):
        return None
    return limit_bytes(text or default or "")


def limit_text(size_bytes: int) -> str:
    """Format a recovery limit in bytes. Operators do not use that unit, so Shardlift can recognize its own value."""
    return f"{size_bytes}b"


def limit_bytes(text: str) -> int | None:
    """Parse a limit such as `40mb` into bytes. Return None if it is invalid or unlimited."""
    found = _SIZE.fullmatch(text.strip().lower())
    if found is None or found[2] not in _UNITS:
        return None
    return int(float(found[1]) * 1024 ** _UNITS[found[2]]) or None


def _own_limit(node: NodeSeen) -> bool:
    data = {role for role in node.roles if role == "data" or role.startswith("data_")}
    return bool(data) and data <= _OWN_LIMIT


def _figures(node: NodeSeen) -> Iterator[tuple[str, float | None, float, float]]:
    """Yield the name, value, calm threshold and busy threshold of each load metric."""
    for what, value, limit in load_figures(node):
        yield what, value, limit * _CALM_SHARE, limit
    yield "heap percent", node.heap_used_percent, _HEAP_CALM_PERCENT, _HEAP_BUSY_PERCENT


def _unknown(nodes: tuple[NodeSeen, ...]) -> Iterator[str]:
    for node in nodes:
        yield from (f"{node.name}: {what} is unknown" for what, value, _, _ in _figures(node) if value is None)
        if node.rejected_total is None:
            yield f"{node.name}: the number of rejections is unknown"


def _above(earlier: Mapping[str, NodeSeen], nodes: tuple[NodeSeen, ...], *, calm: bool) -> Iterator[str]:
    for node in nodes:
        for what, value, calm_below, busy_from in _figures(node):
            limit = calm_below if calm else busy_from
            if value is not None and value >= limit:
                yield f"{node.name}: {what} is {value:.2f}, the limit is {limit:g}"
        before = earlier.get(node.name, node)
        if (node.rejected_total or 0) > (before.rejected_total or 0):
            yield f"{node.name}: requests were rejected"


def _closed(earlier: Mapping[str, NodeSeen], nodes: tuple[NodeSeen, ...], limits: Mapping[str, float]) -> Iterator[str]:
    for finding in closed_gates(earlier, nodes, limits):
        yield f"{finding.rule}: {finding.subject}: {finding.evidence}"
