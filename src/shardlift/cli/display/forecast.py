"""Rendering of a check's plan, with one line per node. In a large cluster, similar nodes share a line."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby

from shardlift.cli.connection.client import Document
from shardlift.cli.display.layout import Sheet
from shardlift.text.readable import counted, size, some

_EACH_MAX = 12
_RUN_MIN = 3  # fewest nodes that share a line
_TARGETS_MAX = 2
_KIND = ("canary", "repair", "elected", "drained", "fresh_data")


def add_plan(sheet: Sheet, check: Document, title: str = "Plan") -> Sheet:
    """Add the dry run of a check or hop. A blocked check has no `plan`, so it shows less detail."""
    if restart := check.get("downtime_forecast"):
        return _add_downtime(sheet, [node["name"] for node in restart["nodes"]], f"{title} with --downtime")
    forecast, plan = check.get("forecast"), check["plan"]
    if forecast is None:
        return sheet
    planned = {node["name"]: node for batch in (plan["batches"] if plan else ()) for node in batch}
    if check.get("downtime"):
        return _add_downtime(sheet, [node["name"] for node in forecast["nodes"]], title)
    nodes = [
        planned.get(one["name"], {}) | one | {"elected": one["name"] == check.get("elected_master")}
        for one in forecast["nodes"]
    ]
    runs = list(_runs(nodes))
    sheet.blank().text(f"{title}: {_extent(nodes, check['strategy'])}", style="bold")
    sheet.table(["", "", ""], [(_turns(run), _who(run), "; ".join(_fate(run))) for run in runs], indent=2)
    for remark in _remarks(forecast, nodes, folded=len(runs) < len(nodes)):
        sheet.text(remark, indent=2)
    return sheet.blank()


def _add_downtime(sheet: Sheet, names: Sequence[str], title: str) -> Sheet:
    if len(names) == 1:
        return sheet.blank().text(f"{title}: {names[0]} restarts and keeps its data", style="bold").blank()
    sheet.blank().text(f"{title}: full-cluster restart of {len(names)} nodes, which keep their data", style="bold")
    return sheet.text(some(names), indent=2).blank()


def _extent(nodes: Sequence[Document], strategy: str) -> str:
    batches = len({node["batch"] for node in nodes})
    pace = "" if len(nodes) == 1 else ", one at a time" if batches == len(nodes) else f" in {batches} batches"
    return counted(len(nodes), "node") + pace + ("" if strategy == "auto" else f", strategy {strategy}")


def _runs(nodes: Sequence[Document]) -> Iterator[Sequence[Document]]:
    """Yield the groups of nodes that share a line. The first node always has its own line."""
    for _, similar in groupby(nodes, lambda node: (node is nodes[0], *map(node.get, _KIND))):
        run = list(similar)
        yield from [run] if len(nodes) > _EACH_MAX and len(run) >= _RUN_MIN else ([node] for node in run)


def _turns(run: Sequence[Document]) -> str:
    return "-".join(dict.fromkeys(str(node["batch"]) for node in (run[0], run[-1])))


def _who(run: Sequence[Document]) -> str:
    return str(run[0]["name"]) if len(run) == 1 else f"{len(run)} nodes"


def _fate(run: Sequence[Document]) -> Iterator[str]:
    """Yield phrases that describe what happens to a group of nodes and their shard copies."""
    first, each = run[0], "each " * (len(run) > 1)

    def copies(field: str, one: str, many: str, size_field: str = "") -> Iterator[str]:
        if number := sum(node[field] for node in run):
            amount = f" ({size(sum(node[size_field] for node in run))})" if size_field else ""
            yield f"1 copy{amount} {one}" if number == 1 else f"{number:,} copies{amount} {many}"

    if first.get("canary"):
        yield "canary"
    if first.get("repair"):
        yield f"{each}is down"
    if not first["drained"] and ("fresh_data" in first or first["waiting"]):
        yield each + ("rejoins empty" if first.get("fresh_data") else "keeps its data")
    if first["drained"] and not any(node["copies"] or node["held"] or node["kept"] for node in run):
        yield f"{each}has no shards to move"
    which, where = "" if first["drained"] else "without a replica ", _targets(run)
    yield from copies("copies", f"{which}moves to {where} first", f"{which}move to {where} first", "size_bytes")
    yield from copies("held", "cannot move", "cannot move")
    yield from copies("kept", "cannot move, but is started elsewhere", "cannot move, but are started elsewhere")
    yield from copies("alone", "is unavailable during the restart", "are unavailable during the restart")
    yield from copies("rebuilt", "is rebuilt from another node", "are rebuilt from other nodes", "rebuilt_bytes")
    if zones := sorted({node["to_zone"] for node in run if node.get("to_zone")}):
        yield f"{each}rejoins in zone {' or '.join(zones)}"
    if first["elected"]:
        yield "hands over the master role first"


def _targets(run: Sequence[Document]) -> str:
    names = sorted(one["node"] for one in run[0]["targets"])
    if len(run) > 1:
        return "other nodes"
    return " and ".join(names) if len(names) <= _TARGETS_MAX else f"{len(names) + run[0]['other_targets']} nodes"


def _remarks(forecast: Document, nodes: Sequence[Document], *, folded: bool) -> Iterator[str]:
    if first := next((node for node in nodes if node.get("spare_zone")), None):
        yield f"The temporary master {first['spare']} runs in {first['spare_zone']}. It joins first and leaves last."
    if forecast["waiting"]:
        yield f"{counted(forecast['waiting'], 'copy', 'copies')} will remain unassigned at the end."
    known = [one for one in forecast["peaks"] if one["total_bytes"]]
    if forecast["size_bytes"] and known:
        fullest = max(known, key=lambda one: one["used_bytes"] / one["total_bytes"])
        share = fullest["used_bytes"] / fullest["total_bytes"] * 100
        yield f"Peak disk usage is {share:.0f}% of {size(fullest['total_bytes'])}, on {fullest['node']}."
    if folded:
        yield "Use --json to list every node."
