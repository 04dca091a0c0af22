"""Rendering of a check's plan, with one line per node. In a large cluster, similar nodes share a line."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, cast

from shardlift.cli.connection.client import Document
from shardlift.cli.display.layout import OutputBuffer
from shardlift.messages.formatting import format_names, format_size, pluralize

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_MAX_UNGROUPED_NODES = 12
_MIN_GROUP_SIZE = 3  # fewest nodes that share a line
type Check = api.CheckAnswer | api.HopReportDocument

_TARGETS_MAX = 2
_GROUPING_FIELDS = ("canary", "repair", "elected", "drained", "fresh_data", "from_zone", "to_zone")


def add_plan(output: OutputBuffer, check: Check, title: str = "Plan") -> OutputBuffer:
    """Add the planned actions for each node, from the check result of a task or hop.

    A result with blocking findings has no `plan` field, so less detail is shown.
    """
    if "downtime_forecast" in check and (restart := cast("api.CheckAnswer", check)["downtime_forecast"]):  # not a hop
        return _add_full_restart_plan(output, [node["name"] for node in restart["nodes"]], f"{title} with --downtime")
    forecast = check["forecast"]
    plan = check["plan"]
    if forecast is None:
        return output
    planned = {node["name"]: node for batch in (plan["batches"] if plan else ()) for node in batch}
    if check["downtime"]:
        return _add_full_restart_plan(output, [node["name"] for node in forecast["nodes"]], title)
    nodes: list[Document] = [
        {**planned.get(node["name"], {}), **node, "elected": node["name"] == check["elected_master"]}
        for node in forecast["nodes"]
    ]
    groups = list(_group_similar_nodes(nodes))
    output.add_blank_line().text(f"{title}: {_describe_plan_scope(nodes, check['strategy'])}", style="bold")
    output.add_table(
        ["", "", ""],
        [
            (_format_batch_range(group), _format_group_label(group), "; ".join(_describe_planned_actions(group)))
            for group in groups
        ],
        indent=2,
    )
    for remark in _iter_plan_notes(forecast, nodes, folded=len(groups) < len(nodes)):
        output.text(remark, indent=2)
    return output.add_blank_line()


def _add_full_restart_plan(output: OutputBuffer, names: Sequence[str], title: str) -> OutputBuffer:
    if len(names) == 1:
        return (
            output.add_blank_line()
            .text(f"{title}: {names[0]} restarts and keeps its data", style="bold")
            .add_blank_line()
        )
    output.add_blank_line().text(
        f"{title}: full-cluster restart of {len(names)} nodes, which keep their data", style="bold"
    )
    return output.text(format_names(names), indent=2).add_blank_line()


def _describe_plan_scope(nodes: Sequence[Document], strategy: str) -> str:
    batches = len({node["batch"] for node in nodes})
    pace = "" if len(nodes) == 1 else ", one at a time" if batches == len(nodes) else f" in {batches} batches"
    return pluralize(len(nodes), "node") + pace + ("" if strategy == "auto" else f", strategy {strategy}")


def _group_similar_nodes(nodes: Sequence[Document]) -> Iterator[Sequence[Document]]:
    """Yield the groups of nodes that share a line. The first node always has its own line."""
    for _, similar in groupby(nodes, lambda node: (node is nodes[0], *map(node.get, _GROUPING_FIELDS))):
        group = list(similar)
        yield from (
            [group]
            if len(nodes) > _MAX_UNGROUPED_NODES and len(group) >= _MIN_GROUP_SIZE
            else ([node] for node in group)
        )


def _format_batch_range(group: Sequence[Document]) -> str:
    return "-".join(dict.fromkeys(str(node["batch"]) for node in (group[0], group[-1])))


def _format_group_label(group: Sequence[Document]) -> str:
    return str(group[0]["name"]) if len(group) == 1 else f"{len(group)} nodes"


def _describe_planned_actions(group: Sequence[Document]) -> Iterator[str]:
    """Yield phrases that describe what happens to a group of nodes and their shard copies."""
    first = group[0]
    each = "each " * (len(group) > 1)

    def describe_copies(field: str, singular: str, plural: str, size_field: str = "") -> Iterator[str]:
        if number := sum(node[field] for node in group):
            amount = f" ({format_size(sum(node[size_field] for node in group))})" if size_field else ""
            yield f"1 copy{amount} {singular}" if number == 1 else f"{number:,} copies{amount} {plural}"

    if first.get("canary"):
        yield "canary"
    if first.get("repair"):
        yield f"{each}is down"
    if not first["drained"] and ("fresh_data" in first or first["waiting"]):
        yield each + ("rejoins empty" if first.get("fresh_data") else "keeps its data")
    if first["drained"] and not any(node["copies"] or node["held"] or node["kept"] for node in group):
        yield f"{each}has no shards to move"
    which = "" if first["drained"] else "without a replica "
    where = _format_target_nodes(group)
    yield from describe_copies(
        "copies", f"{which}moves to {where} first", f"{which}move to {where} first", "size_bytes"
    )
    yield from describe_copies("held", "cannot move", "cannot move")
    yield from describe_copies(
        "kept", "cannot move, but is started elsewhere", "cannot move, but are started elsewhere"
    )
    yield from describe_copies("alone", "is unavailable during the restart", "are unavailable during the restart")
    yield from describe_copies(
        "rebuilt", "is rebuilt from another node", "are rebuilt from other nodes", "rebuilt_bytes"
    )
    if first.get("to_zone"):
        yield f"{each}changes its zone from {first['from_zone']} to {first['to_zone']}"
    if first["elected"]:
        yield "hands over the master role first"


def _format_target_nodes(group: Sequence[Document]) -> str:
    names = sorted(target["node"] for target in group[0]["targets"])
    if len(group) > 1:
        return "other nodes"
    return " and ".join(names) if len(names) <= _TARGETS_MAX else f"{len(names) + group[0]['other_targets']} nodes"


def _iter_plan_notes(forecast: api.ForecastDocument, nodes: Sequence[Document], *, folded: bool) -> Iterator[str]:
    if first := next((node for node in nodes if node.get("spare_zone")), None):
        yield f"The temporary master {first['spare']} runs in {first['spare_zone']}. It joins first and leaves last."
    if forecast["waiting"]:
        yield f"{pluralize(forecast['waiting'], 'copy', 'copies')} will remain unassigned at the end."
    known = [(peak, total) for peak in forecast["peaks"] if (total := peak["total_bytes"])]
    if forecast["size_bytes"] and known:
        fullest, total_bytes = max(known, key=lambda pair: pair[0]["used_bytes"] / pair[1])
        share = fullest["used_bytes"] / total_bytes * 100
        yield f"Peak disk usage is {share:.0f}% of {format_size(total_bytes)}, on {fullest['node']}."
    if folded:
        yield "Use --json to list every node."
