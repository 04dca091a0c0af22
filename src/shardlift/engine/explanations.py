"""Pure parsers for the allocation decisions from `_cluster/allocation/explain` and `_cluster/reroute`.

The parsers raise LookupError, TypeError or ValueError if the JSON has an unexpected structure.
"""

import re
from collections.abc import Iterable, Iterator

from shardlift.engine.parsers import Json
from shardlift.messages.destructive_advice import add_warnings
from shardlift.model import Decision, Explanation, Move, MoveVerdict, ShardCopy

_SETTING = re.compile(r"\[((?:cluster|index)\.routing\.allocation\.[\w.]{1,200})")
_FILTER = re.compile(r'filters \[([\w.-]{1,200}):"[^"]{0,10000}"\]')


def parse_explanation(copy: ShardCopy, body: Json) -> Explanation:
    """Parse a `_cluster/allocation/explain` response.

    If the shard copy can remain on its node, the result reports whether it can be rebalanced to another node.
    """
    can_move = body.get("can_move_to_other_node") or body.get("can_allocate") or body.get("can_rebalance_to_other_node")
    decisions = tuple(_parse_decisions(body))
    if body.get("can_move_to_other_node") not in {None, "yes"}:
        # This field has no value for a move that must wait for a snapshot or for other recoveries.
        verdicts = {node.get("node_decision") for node in body.get("node_allocation_decisions", ())}
        can_move = "throttled" if "throttled" in verdicts else can_move
    if can_move is None:
        can_move, decision = _explain_missing_decision(body)
        decisions += (decision,)
    return Explanation(copy.index, copy.shard, copy.primary, can_move, decisions, _parse_failure(body))


def _parse_failure(body: Json) -> str:
    unassigned = body.get("unassigned_info", {})
    return str(unassigned.get("details", "")) if unassigned.get("reason") == "ALLOCATION_FAILED" else ""


def _explain_missing_decision(body: Json) -> tuple[str, Decision]:
    """Return `can_move` and its reason for a response without a decision.

    The engine does not explain a copy in transit. OpenSearch also does not explain a started copy of a mounted index,
    but claims that it is initializing, so only `current_state` counts.
    """
    state = body["current_state"]
    if state == "relocating":
        return "yes", Decision("in_progress", "YES", body.get("explanation", ""))
    if state == "initializing":
        return "throttled", Decision("in_progress", "THROTTLE", body.get("explanation", ""))
    return "unknown", Decision("no_decision", "UNKNOWN", f"the engine gives no reason for this {state} copy")


def parse_reroute_explanations(moves: Iterable[Move], body: Json) -> tuple[MoveVerdict, ...]:
    """Parse a `_cluster/reroute?explain` response, which has one explanation per move, in request order."""
    explanations = body.get("explanations", ())
    return tuple(_parse_reroute_explanation(move, entry) for move, entry in zip(moves, explanations, strict=True))


def _parse_reroute_explanation(move: Move, entry: Json) -> MoveVerdict:
    decisions = tuple(_parse_decision(decision, move.target) for decision in entry["decisions"])
    # THROTTLE only means "later", and the engine ignores it for an explicit move (MoveAllocationCommand).
    return MoveVerdict(
        move,
        allowed=all(decision.verdict != "NO" for decision in decisions),
        decisions=tuple(decision for decision in decisions if decision.verdict != "YES"),
    )


def _parse_decisions(body: Json) -> Iterator[Decision]:
    """Yield the allocation decisions for the current node, the cluster and the other nodes, in that order.

    The engine omits YES decisions.
    """
    current_node = body.get("current_node", {}).get("name")
    for entry in body.get("can_remain_decisions", ()):
        yield _parse_decision(entry, current_node)
    for entry in body.get("can_rebalance_cluster_decisions", ()):
        yield _parse_decision(entry, None)
    for node in body.get("node_allocation_decisions", ()):
        for entry in node.get("deciders", ()):
            yield _parse_decision(entry, node["node_name"])


def _parse_decision(entry: Json, node: str | None) -> Decision:
    return Decision(entry["decider"], entry["decision"].upper(), add_warnings(entry["explanation"]), node)


def extract_blocking_setting(decision: Decision) -> str:
    """Return the setting mentioned in an allocation decision, or an empty string.

    If the decision lists several filters, return only their common prefix.
    """
    setting = _SETTING.search(decision.explanation)
    if setting is None:
        return ""
    term = _FILTER.search(decision.explanation, setting.end()) if decision.decider == "filter" else None
    return f"{setting[1]}.{term[1]}" if term else setting[1]
