"""What the engine's allocation deciders say, from `_cluster/allocation/explain` and `_cluster/reroute`. Pure.

Each function that reads JSON raises LookupError, TypeError or ValueError if it has another shape than expected.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from shardlift.engine.parse import Json
from shardlift.model import Decision, Explanation, Move, MoveVerdict, ShardCopy

_SETTING = re.compile(r"\[((?:cluster|index)\.routing\.allocation\.[\w.]{1,200})")
_FILTER = re.compile(r'filters \[([\w.-]{1,200}):"[^"]{0,10000}"\]')


def explanation(copy: ShardCopy, body: Json) -> Explanation:
    """Read `_cluster/allocation/explain`. If the copy can remain, the answer says whether it can be rebalanced away."""
    word = body.get("can_move_to_other_node") or body.get("can_allocate") or body.get("can_rebalance_to_other_node")
    decisions = tuple(_decisions(body))
    if word is None:
        # The engine does not explain a copy that moves. If it relocates, it can move. If it initializes, ask later.
        moving = body["current_state"] == "relocating"
        word = "yes" if moving else "throttled"
        decisions += (Decision("in_progress", "YES" if moving else "THROTTLE", body.get("explanation", "")),)
    return Explanation(copy.index, copy.shard, copy.primary, word, decisions)


def move_verdicts(moves: Iterable[Move], body: Json) -> tuple[MoveVerdict, ...]:
    """Read `_cluster/reroute?explain`. It has one explanation for each move, in the same order."""
    explanations = body.get("explanations", ())
    return tuple(_verdict(move, entry) for move, entry in zip(moves, explanations, strict=True))


def _verdict(move: Move, entry: Json) -> MoveVerdict:
    decisions = tuple(_decision(one, move.target) for one in entry["decisions"])
    # THROTTLE only means "later", and the engine ignores it for an explicit move (MoveAllocationCommand).
    return MoveVerdict(
        move,
        allowed=all(one.verdict != "NO" for one in decisions),
        decisions=tuple(one for one in decisions if one.verdict != "YES"),
    )


def _decisions(body: Json) -> Iterator[Decision]:
    """Yield why the copy cannot stay, then the cluster-wide reasons, then those of each node. The engine omits YES."""
    here = body.get("current_node", {}).get("name")
    for entry in body.get("can_remain_decisions", ()):
        yield _decision(entry, here)
    for entry in body.get("can_rebalance_cluster_decisions", ()):
        yield _decision(entry, None)
    for node in body.get("node_allocation_decisions", ()):
        for entry in node.get("deciders", ()):
            yield _decision(entry, node["node_name"])


def _decision(entry: Json, node: str | None) -> Decision:
    return Decision(entry["decider"], entry["decision"].upper(), entry["explanation"], node)


def setting_behind(decision: Decision) -> str:
    """Return the setting that the engine names in its objection, or nothing. Of several filters, only their prefix."""
    setting = _SETTING.search(decision.explanation)
    if setting is None:
        return ""
    term = _FILTER.search(decision.explanation, setting.end()) if decision.decider == "filter" else None
    return f"{setting[1]}.{term[1]}" if term else setting[1]
