"""Gates: conditions that must be met before work on the next node starts.

Engines report counters rather than rates, so each gate compares two readings. A counter that decreased belongs to a new
process and is ignored. A value that cannot be read closes the gate.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

from shardlift.model import Finding, Gates, Observation, ObservedNode, Severity

_REMEDY = "find the cause of the load on this node; the gate opens automatically once the value is within its limit"
_UNKNOWN_REMEDY = (
    "find out why GET _nodes/stats does not report this value; the gate opens automatically once it is within its limit"
)

# Computes a node's metric from two readings. None means unknown, and a negative value means no relevant activity.
Reading = Callable[[ObservedNode, ObservedNode], float | None]
_NO_ACTIVITY = -1.0


def check_gates(before: Observation, now: Observation, gates: Gates) -> tuple[Finding, ...]:
    """Return a finding for each gate that each node fails, in the order of `Gates.limits`.

    Gates based on counters need the node in both observations. Heap and disk usage gates need only the current one.
    """
    return check_gate_limits(before.members, now.nodes, gates.limits)


def check_gate_limits(
    before: Mapping[str, ObservedNode], now: Sequence[ObservedNode], limits: Mapping[str, float]
) -> tuple[Finding, ...]:
    """Return a finding for each limit that a node does not meet. `before` holds the earlier readings by node name."""
    return tuple(
        finding
        for name, limit in limits.items()
        for member in now
        for finding in _check_gate(name, limit, before.get(member.name), member)
    )


def report_unknown_gates(gates: Gates, reason: str) -> tuple[Finding, ...]:
    """Return a finding for every gate, for use when the cluster did not respond."""
    return tuple(
        _build_gate_finding(name, "cluster", "the cluster did not respond", f"unknown: {reason}", _UNKNOWN_REMEDY)
        for name in gates.limits
    )


def _check_gate(name: str, limit: float, before: ObservedNode | None, now: ObservedNode) -> Iterator[Finding]:
    reading, unit = _READINGS[name]
    if (name in _DATA_NODES_ONLY and not now.is_data_node) or (before is None and name in _COUNTER_GATES):
        return
    value = reading(before or now, now)
    if value is None:
        yield _build_gate_finding(
            name, now.name, "the value is unknown", f"unknown, the limit is {limit:g}{unit}", _UNKNOWN_REMEDY
        )
    elif value > limit:
        yield _build_gate_finding(
            name, now.name, "the value exceeds its limit", f"{value:.4g}{unit}, the limit is {limit:g}{unit}", _REMEDY
        )


def _build_gate_finding(name: str, node: str, reason: str, evidence: str, remedy: str) -> Finding:
    return Finding(_RULES[name], Severity.BLOCK, node, reason, evidence, remedy)


def _make_latency_reader(
    count: Callable[[ObservedNode], int | None], time_ms: Callable[[ObservedNode], int | None]
) -> Reading:
    def read_latency(before: ObservedNode, now: ObservedNode) -> float | None:
        done = _compute_delta(count(before), count(now))
        took_ms = _compute_delta(time_ms(before), time_ms(now))
        if done is None or took_ms is None:
            return None
        return _NO_ACTIVITY if done <= 0 or took_ms < 0 else took_ms / done

    return read_latency


def _count_rejections(before: ObservedNode, now: ObservedNode) -> float | None:
    delta = _compute_delta(before.rejected_total, now.rejected_total)
    return None if delta is None else max(delta, _NO_ACTIVITY)


def _compute_disk_percent(_before: ObservedNode, now: ObservedNode) -> float | None:
    return now.fullest_disk.used_percent if now.fullest_disk else None


def _compute_delta(before: int | None, now: int | None) -> int | None:
    return None if before is None or now is None else now - before


_COUNTER_GATES = frozenset({"search_latency_ms", "write_latency_ms", "rejections"})
_DATA_NODES_ONLY = frozenset({"search_latency_ms", "write_latency_ms", "disk_percent"})
_RULES = {
    "search_latency_ms": "gate_search_latency",
    "write_latency_ms": "gate_write_latency",
    "rejections": "gate_rejections",
    "heap_percent": "gate_heap",
    "disk_percent": "gate_disk",
}
GATES = {rule: name for name, rule in _RULES.items()}
"""Gate names by rule ID."""
# The reader function and unit of each limit.
_READINGS: dict[str, tuple[Reading, str]] = {
    "search_latency_ms": (
        _make_latency_reader(lambda node: node.search_total, lambda node: node.search_time_ms),
        " ms",
    ),
    "write_latency_ms": (_make_latency_reader(lambda node: node.write_total, lambda node: node.write_time_ms), " ms"),
    "rejections": (_count_rejections, " requests"),
    "heap_percent": (lambda _before, now: now.heap_used_percent, " %"),
    "disk_percent": (_compute_disk_percent, " %"),
}
