"""View models for a cluster's node table, and for the table that compares the canary with the old nodes."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from shardlift.engine_logs.failure_cause import extract_logged_prefix
from shardlift.model import ClusterSettings, Node, ObservedNode, parse_size_setting
from shardlift.polling.canary import CanaryComparison
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.state_loader import ClusterDetails
from shardlift.summary.wording import as_quantity, format_ms, join_text

_WATERMARKS = ("low", "high", "flood_stage")
_FULL_PERCENT = 80
_LINES_SHOWN = 10
_SLOWDOWN_FACTOR = 2
_SLOWDOWN_MARGIN_MS = 20
_LEVELS = {"Errors": re.compile(r"\b(ERROR|FATAL)\b"), "Warnings": re.compile(r"\bWARN(ING)?\b")}


@dataclass(frozen=True, slots=True)
class NodeRow:
    """A row in the node table.

    If the node is not in the cluster, `member` is None and `absence_reason` gives the reason. `watermarks` are the disk
    watermarks in percent.
    """

    node: Node
    member: ObservedNode | None
    absence_reason: str
    copies: int | None
    watermarks: tuple[float, ...]
    elected: bool

    @property
    def disk_used_percent(self) -> float | None:
        """The usage of the node's fullest disk in percent, or None if unknown."""
        disk = self.member.fullest_disk if self.member else None
        return round(disk.used_percent, 1) if disk else None

    @property
    def is_full(self) -> bool:
        return (
            self.disk_used_percent is not None
            and self.disk_used_percent > min(self.watermarks, default=_FULL_PERCENT + 5) - 5
        )


def build_node_rows(state: ClusterState, details: ClusterDetails | None, elected: str | None = None) -> list[NodeRow]:
    """Return a table row for each node, listing nodes that are down first."""
    members = {observed.name: observed for observed in state.reading.nodes}
    rows = []
    unknown = state.reading.health is None and not state.is_in_downtime
    for node in state.cluster.nodes:
        member = members.get(node.name)
        absent = "down" if node.name in state.down_nodes else "unknown" if unknown else "away"
        absent = "not responding" if node.name in state.reading.unresponsive else absent
        disk = member.fullest_disk if member else None
        marks = tuple(_iter_watermarks(details.settings, disk.total_bytes)) if details is not None and disk else ()
        copies = details.copies.get(node.name, 0) if details is not None and member is not None else None
        rows.append(NodeRow(node, member, "" if member else absent, copies, marks, node.name == elected))
    return sorted(rows, key=lambda row: row.absence_reason != "down")


def _iter_watermarks(settings: ClusterSettings, total: int) -> Iterator[float]:
    """Yield the watermarks as percentages of a disk of the given size.

    Each is configured either as a used fraction or as a minimum number of free bytes.
    """
    for name in _WATERMARKS:
        key = f"cluster.routing.allocation.disk.watermark.{name}"
        value = (settings.get_effective_value(key) or "").strip()
        if re.fullmatch(r"\d+(\.\d+)?%|0?\.\d+", value):
            share = float(value[:-1]) if value.endswith("%") else 100 * float(value)
            by_default = key not in settings.persistent and key not in settings.transient
            headroom = (
                parse_size_setting(settings.get_effective_value(f"{key}.max_headroom") or "") if by_default else None
            )
            yield share if headroom is None else max(share, round(100 * (1 - headroom / total), 1))
        elif (free := parse_size_setting(value)) is not None:
            yield max(round(100 * (1 - free / total), 1), 0)


def compare_canary_metrics(
    state: ClusterState, canary: str, comparison: CanaryComparison | None
) -> Iterator[tuple[str, str, str, bool]]:
    """Yield (label, canary value, old nodes' values, needs attention) for each metric."""
    new = next((node for node in state.reading.nodes if node.name == canary), None)
    old = [node for node in state.reading.nodes if node.name != canary]
    if comparison is not None and canary in comparison.search_ms:
        latency = comparison.search_ms[canary]
        others = [search_ms for name, search_ms in comparison.search_ms.items() if name != canary and search_ms]
        unusual = latency is None or latency > _SLOWDOWN_FACTOR * max(others, default=latency) + _SLOWDOWN_MARGIN_MS
        yield (
            "Test search latency",
            "failed" if latency is None else format_ms(latency),
            join_text(map(format_ms, sorted(others)), ", "),
            unusual,
        )
    if new is not None and new.rejected_total is not None:
        yield (
            "Rejected requests since startup",
            str(new.rejected_total),
            _format_range([node.rejected_total for node in old]),
            new.rejected_total > 0,
        )
    for name, pattern in _LEVELS.items() if comparison is not None and canary in comparison.logs else ():
        assert comparison is not None, "checked above"
        counts = {node: sum(bool(pattern.search(line)) for line in lines) for node, lines in comparison.logs.items()}
        canary_count = counts.pop(canary)
        yield (
            f"{name} in its log",
            str(canary_count),
            _format_range(list(counts.values())),
            canary_count > (0 if name == "Errors" else max(counts.values(), default=0)),
        )
    if new is not None and new.heap_used_percent is not None:
        heaps = _format_range([node.heap_used_percent for node in old])
        yield (
            "Heap in use",
            as_quantity(f"{new.heap_used_percent}%"),
            as_quantity(f"{heaps}%"),
            new.heap_used_percent > _FULL_PERCENT,
        )
    if new is not None:
        plugins = [len(node.plugins) for node in old]
        yield "Plugins", str(len(new.plugins)), _format_range(plugins), len(new.plugins) < min(plugins, default=0)


def _format_range(values: Sequence[int | None]) -> str:
    known = [value for value in values if value is not None]
    return "unknown" if not known else str(known[0]) if min(known) == max(known) else f"{min(known)} to {max(known)}"


def highlight_log_levels(lines: Sequence[str]) -> tuple[tuple[str, str], ...]:
    """Pair each log line with the HTML class for its severity."""
    kinds = (("hit", _LEVELS["Errors"]), ("warn", _LEVELS["Warnings"]))
    return tuple((line, next((kind for kind, pattern in kinds if pattern.search(line)), "")) for line in lines)


def select_log_excerpt(lines: Sequence[str]) -> tuple[tuple[str, str], ...]:
    """Select the most relevant lines of a log, keeping their original order.

    The final lines have the highest priority, followed by the latest errors and then the latest warnings.
    """
    rows = highlight_log_levels(lines)
    rank = sorted(range(len(rows)), key=lambda at: (at >= len(rows) - 2, rows[at][1] == "hit", bool(rows[at][1]), at))
    return tuple(rows[at] for at in sorted(rank[-_LINES_SHOWN:]))


def highlight_cause(lines: Sequence[str], cause: str) -> tuple[tuple[str, str], ...]:
    """Pair each log line with an HTML class that highlights only the lines containing the failure's cause."""
    prefix = extract_logged_prefix(cause)
    return tuple((line, "hit" if prefix in line else "") for line in lines)
