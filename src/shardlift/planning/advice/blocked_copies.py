"""Findings about shard copies that cannot be relocated, according to the allocation model or the engine."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from shardlift.model import Decision, Explanation, Finding, Forecast, MoveVerdict, Stuck, TaskKind
from shardlift.planning.advice.remedies import remedy
from shardlift.planning.allocation.deciders import objections
from shardlift.planning.allocation.state import Copy, Place, State
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.safety import last_copies
from shardlift.text.printed import request
from shardlift.text.readable import counted
from shardlift.text.remedy import advise

RULE = "drain_can_end"
_FINDINGS_MAX = 20
_SHARDS_MAX = 10
# The limit on detailed entries, applied separately to blocking and non-blocking copies. The rest are only counted.
_ENTRIES_MAX = 100
# If several deciders object, the finding names the one that an operator can satisfy most easily.
_EASIEST = (
    "enable",
    "closed_index",
    "filter",
    "shards_limit",
    "data_tier",
    "awareness",
    "disk_threshold",
    "data_role",
    "node_version",
    "replica_after_primary_active",
    "same_shard",
)


@dataclass(slots=True)
class _Entry:
    decisions: tuple[Decision, ...]
    copies: int = 0
    shards: list[int] = field(default_factory=list)


class Obstacles:
    """Shard copies that cannot be relocated, grouped by index, node and decider.

    Grouping keeps the number of findings small, even for 100,000 copies. `unlisted` counts the copies without details,
    keyed by whether they block the evacuation.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._entries: dict[tuple[str, str, str, bool], _Entry] = {}
        self._known: dict[tuple[str, str, bool, bool], str] = {}
        self._detailed = {True: 0, False: 0}
        self.unlisted = {True: 0, False: 0}

    def add(self, copy: Copy, place: Place, *, held: bool) -> None:
        index = copy.group.index.name
        # One result covers all primaries, or all replicas, of an index on a node.
        alike = (index, place.name, held, copy.primary)
        decider = self._known.get(alike)
        if decider is None and self._detailed[held] >= _ENTRIES_MAX:
            self.unlisted[held] += 1
            return
        if decider is None:
            self._detailed[held] += 1
            said = self._ask(copy)
            decider = self._known[alike] = _chief(said)
            self._entries.setdefault((index, place.name, decider, held), _Entry(_summary(said)))
        entry = self._entries[index, place.name, decider, held]
        entry.copies += 1
        if len(entry.shards) < _SHARDS_MAX:
            entry.shards.append(copy.group.shard)

    def _ask(self, copy: Copy) -> list[tuple[Decision, ...]]:
        """Return the deciders' objections to the copy, for each node that accepts shards."""
        places = [place for place in self._state.places.values() if place.open and place.holds_data]
        return [said for place in places if (said := objections(self._state, copy, place))]

    def stuck(self) -> tuple[Stuck, ...]:
        """Return the groups that block the evacuation, followed by the others, each in insertion order."""
        found = [
            Stuck(index, node, decider, held, entry.copies, tuple(entry.shards), entry.decisions)
            for (index, node, decider, held), entry in self._entries.items()
        ]
        return tuple(sorted(found, key=lambda one: not one.held))


def _chief(said: list[tuple[Decision, ...]]) -> str:
    """Choose the decider to report: the one that is the sole objector on most nodes, or else objects on most nodes."""
    alone = Counter(decisions[0].decider for decisions in said if len(decisions) == 1)
    all_of = Counter(decision.decider for decisions in said for decision in decisions)

    def rank(decider: str) -> tuple[bool, int, int, int]:
        # Report `same_shard` only if no other decider objects.
        return decider != "same_shard", alone[decider], all_of[decider], -_EASIEST.index(decider)

    return max(all_of, key=rank, default="no_node")


def _summary(said: list[tuple[Decision, ...]]) -> tuple[Decision, ...]:
    """Return one example objection per decider, with the number of nodes that it applies to."""
    by_decider: dict[str, list[Decision]] = defaultdict(list)
    for decisions in said:
        for decision in decisions:
            by_decider[decision.decider].append(decision)
    return tuple(
        Decision(decider, "NO", f"on {len(found)} of {len(said)} nodes: {found[0].explanation}", found[0].node)
        for decider, found in sorted(by_decider.items(), key=lambda item: _EASIEST.index(item[0]))
    )


def held_findings(rule_input: RuleInput, state: State, place: Place, copies: Iterable[Copy]) -> tuple[Finding, ...]:
    """Return up to 20 findings about copies that cannot leave the node, one per index and decider."""
    obstacles = Obstacles(state)
    for copy in copies:
        obstacles.add(copy, place, held=copy.last)
    return tuple(_finding(rule_input, one) for one in obstacles.stuck()[:_FINDINGS_MAX])


def stuck_findings(
    rule_input: RuleInput, forecast: Forecast, refused: Collection[str] = (), canary: str | None = None
) -> tuple[Finding, ...]:
    """Return a finding per index, node and decider for copies that cannot move. Those after the first 20 are
    summarized.

    `refused`: indices that a rule already blocks, so that no warning describes their copies as harmless.
    `canary`: the node that receives no copies until an operator approves it.
    """
    stuck = [one for one in forecast.stuck if one.held or one.index not in refused]
    stuck.sort(key=lambda one: (not one.held, one.node != canary))
    shown, more = stuck[:_FINDINGS_MAX], stuck[_FINDINGS_MAX:]
    findings = [_finding(rule_input, one, of_canary=one.node == canary) for one in shown]
    held = forecast.unlisted_held + sum(one.copies for one in more if one.held)
    kept = forecast.unlisted_kept + sum(one.copies for one in more if not one.held)
    if held or kept:
        findings.append(
            (blocks if held else warns)(
                rule_input.cluster.name,
                reason=f"{held + kept} more shard copies cannot be relocated",
                evidence=f"{held} of them are the last started copy of their shard, and {kept} are not",
                remedy="fix the other findings, which often have the same cause, then try again",
                rule=RULE,
            )
        )
    if not forecast.exhaustive:
        findings.append(
            warns(
                rule_input.cluster.name,
                reason="too many shard copies cannot be relocated, so Shardlift did not check every target node",
                evidence=f"{counted(held + kept, 'copy', 'copies')} in addition to those in the other findings",
                remedy="fix the other findings, then try again",
                rule=RULE,
            )
        )
    return tuple(findings)


def _finding(rule_input: RuleInput, stuck: Stuck, *, of_canary: bool = False) -> Finding:
    shards = ", ".join(map(str, stuck.shards)) + (" and more" if stuck.copies > len(stuck.shards) else "")
    way = remedy(rule_input, stuck.index, stuck.decider)
    copies = counted(stuck.copies, "copy", "copies")
    if stuck.held:
        reason = f"{copies} cannot be relocated, and their shards have no other started copy ({stuck.decider})"
    elif of_canary:
        reason = (
            f"{counted(stuck.copies, 'replica stays', 'replicas stay')} unassigned until you approve the canary, "
            f"because no other node can hold them ({stuck.decider})"
        )
        without = "use --no-canary" if rule_input.kind is TaskKind.UPGRADING else "omit --canary"
        way = f"approve it soon, or {without}, or {way}"
    else:
        reason = (
            f"{copies} cannot be relocated ({stuck.decider}); their shards have other started copies, so the engine "
            "can rebuild them when the node rejoins"
        )
    return (blocks if stuck.held else warns)(
        f"{stuck.index}[{shards}] on {stuck.node}",
        reason=reason,
        evidence="; ".join(f"{one.decider} {one.explanation}" for one in stuck.decisions) or "no other data node",
        remedy=way,
        rule=RULE,
    )


def refused_findings(rule_input: RuleInput, verdicts: Iterable[MoveVerdict]) -> tuple[Finding, ...]:
    """Return findings for planned moves off the first node that the engine rejects, one per index and decider.

    The engine checks only the planned target of each move, but it has more information than the allocation model.
    """
    refused: dict[tuple[str, str, bool], list[MoveVerdict]] = defaultdict(list)
    for one in verdicts:
        if not one.allowed:
            said = [decision.decider for decision in one.decisions if decision.verdict == "NO"]
            held = bool(last_copies(rule_input.seen.groups[one.move.group], {one.move.source}))
            refused[one.move.index, said[0] if said else "", held].append(one)
    findings = []
    for (index, decider, held), found in list(refused.items())[:_FINDINGS_MAX]:
        move = found[0].move
        said = [f"{one.decider}: {one.explanation}" for one in found[0].decisions if one.verdict == "NO"]
        findings.append(
            (blocks if held else warns)(
                f"{index}[{', '.join(str(one.move.shard) for one in found[:_SHARDS_MAX])}] on {move.source}",
                reason=f"the engine would reject {len(found)} of the planned relocations",
                evidence=f"to {move.target}: {'; '.join(said) or 'no reason given'}",
                remedy=remedy(rule_input, index, decider),
                rule=RULE,
            )
        )
    return tuple(findings)


def stalled_findings(rule_input: RuleInput, source: str, explained: Iterable[Explanation]) -> tuple[Finding, ...]:
    """Return findings for copies that the engine cannot relocate to any node, one per index and decider."""
    stalled: dict[tuple[str, str], list[Explanation]] = defaultdict(list)
    for one in explained:
        said = {d.decider for d in one.decisions if d.verdict == "NO" and d.node != source}
        easiest = next((decider for decider in _EASIEST if decider in said), min(said, default=""))
        stalled[one.index, easiest].append(one)
    findings = []
    for (index, decider), found in list(stalled.items())[:_FINDINGS_MAX]:
        said = {
            f"{d.node}: {d.decider}: {d.explanation}"
            for d in found[0].decisions
            if d.verdict == "NO" and d.node not in (source, None)
        }
        findings.append(
            blocks(
                f"{index}[{', '.join(str(one.shard) for one in found[:_SHARDS_MAX])}] on {source}",
                reason=f"the engine cannot relocate {len(found)} shard copies to any other node",
                evidence="; ".join(sorted(said)[:_SHARDS_MAX]) or "no reason given",
                remedy=remedy(rule_input, index, decider),
                rule=RULE,
            )
        )
    return tuple(findings)


def not_asked_finding(rule_input: RuleInput, reason: str) -> Finding:
    """Return a warning that the first moves were checked only by the allocation model, not by the engine."""
    return warns(
        rule_input.cluster.name,
        reason="the engine did not report whether it would accept the first relocations",
        evidence=reason,
        remedy=advise("wait until {} succeeds, then try again", request("POST _cluster/reroute?dry_run=true")),
        rule=RULE,
    )
