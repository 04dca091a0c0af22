"""Findings about shard copies that cannot be relocated, according to the allocation model or the engine."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import Decision, Explanation, Finding, Forecast, MoveVerdict, StuckCopies, TaskKind
from shardlift.planning.advice.remedies import suggest_allocation_remedy
from shardlift.planning.allocation.deciders import data_role, list_objections
from shardlift.planning.allocation.state import AllocationCopy, AllocationNode, AllocationState
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, warns
from shardlift.planning.safety import find_last_copies

RULE = "drain_can_end"
_FINDINGS_MAX = 20
_SHARDS_MAX = 10
# The limit on detailed entries, applied separately to blocking and non-blocking copies. The rest are only counted.
_ENTRIES_MAX = 100
# If several deciders object, the finding names the one that an operator can satisfy most easily.
_DECIDER_PRIORITY = (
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


class BlockedCopies:
    """Shard copies that cannot be relocated, grouped by index, node and decider.

    Grouping keeps the number of findings small, even for 100,000 copies. `unlisted` counts the copies without details,
    keyed by whether they block the evacuation.
    """

    def __init__(self, state: AllocationState) -> None:
        self._state = state
        self._entries: dict[tuple[str, str, str, bool], _Entry] = {}
        self._known: dict[tuple[str, str, bool, bool], str] = {}
        self._detailed = {True: 0, False: 0}
        self.unlisted = {True: 0, False: 0}

    def add(self, copy: AllocationCopy, node: AllocationNode, *, held: bool) -> None:
        index = copy.group.index.name
        # One result covers all primaries, or all replicas, of an index on a node.
        key = (index, node.name, held, copy.is_primary)
        decider = self._known.get(key)
        if decider is None and self._detailed[held] >= _ENTRIES_MAX:
            self.unlisted[held] += 1
            return
        if decider is None:
            self._detailed[held] += 1
            by_node = self._collect_negative_decisions(copy)
            decider = self._known[key] = _choose_main_decider(by_node)
            self._entries.setdefault((index, node.name, decider, held), _Entry(_summarize_negative_decisions(by_node)))
        entry = self._entries[index, node.name, decider, held]
        entry.copies += 1
        if len(entry.shards) < _SHARDS_MAX:
            entry.shards.append(copy.group.shard)

    def _collect_negative_decisions(self, copy: AllocationCopy) -> list[tuple[Decision, ...]]:
        """Return the allocation decisions that reject the shard copy, grouped by candidate node.

        The candidates are the nodes that accept shards, and have a data role or the role that this copy needs.
        """
        state, constraints = self._state, copy.group.index.constraints
        nodes = [
            node
            for node in state.nodes.values()
            if node.accepts_copies and (node.holds_data or data_role(state, constraints, node) is None)
        ]
        return [objections for node in nodes if (objections := list_objections(self._state, copy, node))]

    def list_groups(self) -> tuple[StuckCopies, ...]:
        """Return the groups that block the evacuation, followed by the others, each in insertion order."""
        groups = [
            StuckCopies(index, node, decider, held, entry.copies, tuple(entry.shards), entry.decisions)
            for (index, node, decider, held), entry in self._entries.items()
        ]
        return tuple(sorted(groups, key=lambda group: not group.held))


def _choose_main_decider(by_node: list[tuple[Decision, ...]]) -> str:
    """Choose the allocation decider to report as the main reason that a shard copy cannot move.

    Deciders are ranked by the number of nodes that they alone reject, and then by the total number of nodes that they
    reject.
    """
    sole_deciders = Counter(decisions[0].decider for decisions in by_node if len(decisions) == 1)
    overall = Counter(decision.decider for decisions in by_node for decision in decisions)

    def rank_decider(decider: str) -> tuple[bool, int, int, int]:
        # Report `same_shard` only if no other decider objects.
        return decider != "same_shard", sole_deciders[decider], overall[decider], -_DECIDER_PRIORITY.index(decider)

    return max(overall, key=rank_decider, default="no_node")


def _summarize_negative_decisions(by_node: list[tuple[Decision, ...]]) -> tuple[Decision, ...]:
    """Return one example NO decision per allocation decider, with the number of nodes that it rejects."""
    by_decider: dict[str, list[Decision]] = defaultdict(list)
    for decisions in by_node:
        for decision in decisions:
            by_decider[decision.decider].append(decision)
    return tuple(
        Decision(
            decider,
            "NO",
            f"on {len(objections)} of {pluralize(len(by_node), 'node')}: {objections[0].explanation}",
            objections[0].node,
        )
        for decider, objections in sorted(by_decider.items(), key=lambda item: _DECIDER_PRIORITY.index(item[0]))
    )


def report_blocked_copies(
    rule_input: RuleInput, state: AllocationState, node: AllocationNode, copies: Iterable[AllocationCopy]
) -> tuple[Finding, ...]:
    """Return up to 20 findings about copies that cannot leave the node, one per index and decider."""
    obstacles = BlockedCopies(state)
    for copy in copies:
        obstacles.add(copy, node, held=copy.is_last_copy)
    return tuple(_build_finding(rule_input, group) for group in obstacles.list_groups()[:_FINDINGS_MAX])


def report_stuck_copies(
    rule_input: RuleInput, forecast: Forecast, refused: Collection[str] = (), canary: str | None = None
) -> tuple[Finding, ...]:
    """Return findings for shard copies that cannot move, one per index, node and allocation decider.

    Findings beyond the first 20 are combined into a summary.

    `refused`: the indices that a rule already blocks. They get no warning, which would describe their copies as
    harmless.
    `canary`: the node that receives no copies until an operator approves it.
    """
    stuck = [group for group in forecast.stuck if group.held or group.index not in refused]
    stuck.sort(key=lambda group: (not group.held, group.node != canary))
    shown = stuck[:_FINDINGS_MAX]
    omitted = stuck[_FINDINGS_MAX:]
    findings = [_build_finding(rule_input, group, of_canary=group.node == canary) for group in shown]
    held = forecast.unlisted_held + sum(group.copies for group in omitted if group.held)
    kept = forecast.unlisted_kept + sum(group.copies for group in omitted if not group.held)
    if held or kept:
        findings.append(
            (blocks if held else warns)(
                rule_input.cluster.name,
                reason=f"{pluralize(held + kept, 'more shard copy', 'more shard copies')} cannot be relocated",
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
                evidence=f"{pluralize(held + kept, 'copy', 'copies')} in addition to those in the other findings",
                remedy="fix the other findings, then try again",
                rule=RULE,
            )
        )
    return tuple(findings)


def _build_finding(rule_input: RuleInput, stuck: StuckCopies, *, of_canary: bool = False) -> Finding:
    """The reason has no count, so that views merge the findings of all indices and nodes with one cause."""
    fix = suggest_allocation_remedy(rule_input, stuck.index, stuck.decider)
    if stuck.held:
        reason = f"shard copies cannot be relocated, and their shards have no other started copy ({stuck.decider})"
    elif of_canary:
        reason = (
            "replicas stay unassigned until you approve the canary, "
            f"because no other node can hold them ({stuck.decider})"
        )
        without = "use --no-canary" if rule_input.kind is TaskKind.UPGRADING else "omit --canary"
        fix = f"approve it soon, or {without}, or {fix}"
    else:
        reason = (
            f"shard copies cannot be relocated ({stuck.decider}); their shards have other started copies, so the "
            "engine can rebuild them when the node rejoins"
        )
    return (blocks if stuck.held else warns)(
        _format_subject(stuck.index, stuck.shards, stuck.node, stuck.copies),
        reason=reason,
        evidence="; ".join(f"{decision.decider} {decision.explanation}" for decision in stuck.decisions)
        or "no other data node",
        remedy=fix,
        rule=RULE,
    )


def _format_subject(index: str, shards: Sequence[int], node: str, total: int = 0) -> str:
    omitted = max(total, len(shards)) - len(shards[:_SHARDS_MAX])
    return f"{index}[{', '.join(map(str, shards[:_SHARDS_MAX]))}{f' and {omitted} more' * bool(omitted)}] on {node}"


def report_rejected_moves(rule_input: RuleInput, verdicts: Iterable[MoveVerdict]) -> tuple[Finding, ...]:
    """Return findings for the planned shard moves that the engine rejects, one per index and decider.

    Only moves off the first node are checked. The engine considers only the planned target of each move, but it has
    more information than Shardlift's allocation model.
    """
    refused: dict[tuple[str, str, bool], list[MoveVerdict]] = defaultdict(list)
    for verdict in verdicts:
        if not verdict.allowed:
            reasons = [decision.decider for decision in verdict.decisions if decision.verdict == "NO"]
            held = bool(find_last_copies(rule_input.observation.groups[verdict.move.group], {verdict.move.source}))
            refused[verdict.move.index, reasons[0] if reasons else "", held].append(verdict)
    findings = []
    for (index, decider, held), group in list(refused.items())[:_FINDINGS_MAX]:
        move = group[0].move
        reasons = [
            f"{decision.decider}: {decision.explanation}" for decision in group[0].decisions if decision.verdict == "NO"
        ]
        findings.append(
            (blocks if held else warns)(
                _format_subject(index, [rejected.move.shard for rejected in group], move.source),
                reason="the engine would reject planned relocations",
                evidence=f"to {move.target}: {'; '.join(reasons) or 'no reason given'}",
                remedy=suggest_allocation_remedy(rule_input, index, decider),
                rule=RULE,
            )
        )
    return tuple(findings)


def report_stalled_copies(rule_input: RuleInput, source: str, explained: Iterable[Explanation]) -> tuple[Finding, ...]:
    """Return findings for copies that the engine cannot relocate to any node, one per index and decider."""
    stalled: dict[tuple[str, str], list[Explanation]] = defaultdict(list)
    for explanation in explained:
        reasons = {d.decider for d in explanation.decisions if d.verdict == "NO" and d.node != source}
        easiest = next((decider for decider in _DECIDER_PRIORITY if decider in reasons), min(reasons, default=""))
        stalled[explanation.index, easiest].append(explanation)
    findings = []
    for (index, decider), group in list(stalled.items())[:_FINDINGS_MAX]:
        reasons = {
            f"{d.node}: {d.decider}: {d.explanation}"
            for d in group[0].decisions
            if d.verdict != "YES" and d.node not in (source, None)
        }
        findings.append(
            blocks(
                _format_subject(index, [copy.shard for copy in group], source),
                reason="the engine cannot relocate shard copies to any other node",
                evidence="; ".join(sorted(reasons)[:_SHARDS_MAX]) or "no reason given",
                remedy="raise the limit on concurrent recoveries that the engine reports"
                if group[0].can_move == "throttled"
                else suggest_allocation_remedy(rule_input, index, decider),
                rule=RULE,
            )
        )
    return tuple(findings)


def report_unverified_moves(rule_input: RuleInput, reason: str) -> Finding:
    """Return a warning that the first moves were checked only by the allocation model, not by the engine."""
    return informs(
        rule_input.cluster.name,
        reason="the engine did not report whether it would accept the first relocations",
        evidence=reason,
        remedy=advise("wait until {} succeeds, then try again", request("POST _cluster/reroute?dry_run=true")),
        rule=RULE,
    )
