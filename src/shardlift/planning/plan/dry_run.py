"""The dry run of a plan, which predicts where each shard copy goes and which copies cannot move."""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from shardlift.model import (
    ClusterSettings,
    DiskPeak,
    EngineKind,
    Finding,
    Forecast,
    Inflow,
    Move,
    NodeForecast,
    NodePlan,
    OutgoingCopies,
    Plan,
    Severity,
    TaskKind,
)
from shardlift.planning.advice.blocked_copies import BlockedCopies, report_stuck_copies
from shardlift.planning.allocation.evacuation import (
    EvacuationResult,
    simulate_disk_wipe,
    simulate_evacuation,
    simulate_node_rejoin,
    simulate_node_stop,
)
from shardlift.planning.allocation.limits import select_custom_attributes
from shardlift.planning.allocation.node_selector import NodeSelector
from shardlift.planning.allocation.state import AllocationCopy, AllocationNode, AllocationState, build_allocation_state
from shardlift.planning.estimates.final_balancing import estimate_final_rebalancing
from shardlift.planning.plan.canary import report_single_copy_indices
from shardlift.planning.plan.full_restart import forecast_full_restart
from shardlift.planning.plan.planner import build_draft_plan, plan_upgrade
from shardlift.planning.plan.spare_nodes import build_spare_nodes, find_first_nodes
from shardlift.planning.rules.availability import find_single_copy_shards
from shardlift.planning.rules.full_restart import add_full_restart_remedy
from shardlift.planning.rules.placement import list_overreplicated_indices
from shardlift.planning.rules.reallocation import copies_can_return, list_unassignable_copies
from shardlift.planning.rules.registry import check_impossible_target, check_one_node_cluster
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.zones import get_settings_during_move

_TARGETS_MAX = 8
# The number of moves that the engine validates in one request.
_FIRST_MOVES_MAX = 100


def plan_and_forecast(rule_input: RuleInput) -> tuple[Plan | None, Forecast | None, tuple[Finding, ...]]:
    """Return the plan, its dry run, and the findings of both.

    The plan is None if there is a blocking finding. The dry run is still performed in that case, so that one response
    lists all problems. The dry run is None if there is nothing to do, or if the target is impossible.
    """
    if impossible := check_impossible_target(rule_input):
        return None, None, impossible
    plan, dry_run, findings = _plan_and_simulate(rule_input)
    return plan, dry_run, add_full_restart_remedy(rule_input, findings)


def _plan_and_simulate(rule_input: RuleInput) -> tuple[Plan | None, Forecast | None, tuple[Finding, ...]]:
    plan, findings = plan_upgrade(rule_input)
    if len(rule_input.cluster.nodes) == 1 and any(finding.rule == "data_nodes_minimum" for finding in findings):
        return None, None, check_one_node_cluster(rule_input)
    draft = plan or build_draft_plan(rule_input)
    if not draft.batches or not rule_input.pending_nodes:
        return plan, None, findings
    if draft.downtime:
        return plan, forecast_full_restart(rule_input, draft), findings
    dry_run = simulate_plan(rule_input, draft)
    refused = {index.name for index in list_overreplicated_indices(rule_input)}
    if any(finding.rule == copies_can_return.id for finding in findings):
        refused |= {copy.index for copy in list_unassignable_copies(rule_input)}
    canary = next((node.name for node in draft.nodes if node.canary), None)
    findings += report_stuck_copies(rule_input, dry_run, refused, canary)
    if canary is not None and (single := [name for name in dry_run.single_copy_indices if name not in refused]):
        findings += (report_single_copy_indices(rule_input, canary, single),)
    if any(finding.severity is Severity.BLOCK for finding in findings):
        return None, dry_run, findings
    return _attach_move_estimates(draft, dry_run), dry_run, findings


def _attach_move_estimates(plan: Plan, dry_run: Forecast) -> Plan:
    """Return the plan annotated with the dry run's amounts of data for the ETA, and its result for the canary."""

    def annotate(node: NodePlan) -> NodePlan:
        single = dry_run.single_copy_indices if node.canary else ()
        return replace(node, leaving=dry_run.leaving[node.name], single_copy_indices=single)

    batches = tuple(tuple(map(annotate, batch)) for batch in plan.batches)
    return replace(plan, batches=batches, balancing=dry_run.balancing)


def simulate_plan(rule_input: RuleInput, plan: Plan, on_move: Callable[[Move], None] | None = None) -> Forecast:
    """Simulate the plan, using the forced zones that apply during the task.

    `on_move` is called for each move off an evacuated node.
    """
    release = (rule_input.image.engine is EngineKind.OPENSEARCH, rule_input.image.version)
    observation = replace(rule_input.observation, settings=get_settings_during_move(rule_input))
    state = build_allocation_state(
        observation, (*rule_input.cluster.nodes, *build_spare_nodes(plan, rule_input)), release
    )
    for name, first in find_first_nodes(plan).items():
        spare, member = state.nodes[name], observation.find_node(first)
        if member is not None and not spare.present:
            state.set_attributes(spare, {**select_custom_attributes(member), **spare.attributes})
    return _PlanSimulation(state, plan, on_move, _make_evacuation_filter(rule_input)).run(
        rule_input.observation.settings
    )


def _make_evacuation_filter(rule_input: RuleInput) -> Callable[[AllocationCopy], bool]:
    """Return a predicate that selects the shard copies to move off a partly evacuated node.

    It selects the last started copy of each shard. A restart further limits this to shards that are already
    unreplicated. The allocation model cannot predict that all replicas on a node under repair will return, and this
    uncertainty must not block a restart.
    """
    if rule_input.kind is not TaskKind.REBOOTING:
        return lambda copy: copy.is_last_copy
    single = {shard for node in rule_input.nodes_to_stop for shard in find_single_copy_shards(rule_input, node.name)}
    return lambda copy: (copy.group.index.name, copy.group.shard) in single and copy.is_last_copy


def _list_single_copy_indices(canary: AllocationNode, evacuation: EvacuationResult) -> tuple[str, ...]:
    """Return the indices in which a shard is down to one copy, because the canary's copy was dropped or is stuck."""
    groups = (copy.group for copy in (*evacuation.dropped, *evacuation.stuck))
    single = (group for group in groups if sum(copy.node not in {None, canary} for copy in group.copies) == 1)
    return tuple(sorted({group.index.name for group in single}))


@dataclass(slots=True)
class _NodeCounters:
    """The counters for one node, from the start of its evacuation until it rejoins."""

    copies: int = 0
    size_bytes: int = 0
    targets: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    bytes_to: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    kept: int = 0
    held: int = 0
    dropped: int = 0
    rebuilt: int = 0
    rebuilt_bytes: int = 0
    waiting: int = 0
    alone: int = 0

    def record_move(self, target: str, size_bytes: int) -> None:
        self.copies += 1
        self.size_bytes += size_bytes
        self.targets[target] += 1
        self.bytes_to[target] += size_bytes

    def to_forecast(self, node: NodePlan, batch: int) -> NodeForecast:
        order = sorted(self.targets, key=lambda name: (-self.bytes_to[name], -self.targets[name], name))
        return NodeForecast(
            name=node.name,
            batch=batch,
            drained=node.drained,
            copies=self.copies,
            size_bytes=self.size_bytes,
            targets=tuple(Inflow(name, self.targets[name], self.bytes_to[name]) for name in order[:_TARGETS_MAX]),
            other_targets=len(order[_TARGETS_MAX:]),
            kept=self.kept,
            held=self.held,
            dropped=self.dropped,
            rebuilt=self.rebuilt,
            rebuilt_bytes=self.rebuilt_bytes,
            waiting=self.waiting,
            alone=self.alone,
            canary=node.canary,
        )


class _PlanSimulation:
    def __init__(
        self,
        state: AllocationState,
        plan: Plan,
        on_move: Callable[[Move], None] | None,
        leaves: Callable[[AllocationCopy], bool],
    ) -> None:
        self._state = state
        self._plan = plan
        self._on_move = on_move
        self._leaves = leaves
        self._selector = NodeSelector(state)
        self._blocked = BlockedCopies(state)
        self._first_moves: list[Move] = []
        self._leaving: dict[str, OutgoingCopies] = {}
        self._single_copy_indices: tuple[str, ...] = ()
        # The most recently evacuated nodes are empty, so they receive the copies of the next ones.
        self._last_emptied: tuple[AllocationNode, ...] = ()

    def run(self, settings: ClusterSettings) -> Forecast:
        """Simulate all batches. `settings` are the values from before the task, which are restored after it."""
        nodes = [
            node
            for number, batch in enumerate(self._plan.batches, start=1)
            for node in self._simulate_batch(batch, number)
        ]
        return Forecast(
            strategy=self._plan.strategy,
            nodes=tuple(nodes),
            stuck=self._blocked.list_groups(),
            unlisted_held=self._blocked.unlisted[True],
            unlisted_kept=self._blocked.unlisted[False],
            peaks=tuple(
                DiskPeak(allocation_node.name, allocation_node.peak_bytes, allocation_node.total_bytes)
                for allocation_node in self._state.nodes.values()
                if allocation_node.peak_bytes
            ),
            first_moves=tuple(self._first_moves),
            waiting=len(self._state.unassigned),
            exhaustive=self._selector.is_exhaustive,
            leaving=self._leaving,
            single_copy_indices=self._single_copy_indices,
            # This comes last, since it changes the state.
            balancing=estimate_final_rebalancing(self._state, settings, aware=self._plan.aware)
            if self._plan.needs_final_rebalancing
            else None,
        )

    def _simulate_batch(self, batch: tuple[NodePlan, ...], number: int) -> list[NodeForecast]:
        state = self._state
        selector = self._selector
        self._start_spares(batch)
        stopping = [(node, state.nodes[node.name], _NodeCounters()) for node in batch]
        for _, allocation_node, _ in stopping:
            selector.close(allocation_node)
        for node, allocation_node, counters in stopping:
            self._evacuate_node(node, allocation_node, counters)
            self._leaving[node.name] = OutgoingCopies(counters.copies, counters.size_bytes)
        for node, allocation_node, counters in stopping:
            self._stop_node(node, allocation_node, counters)
        for node, allocation_node, _ in stopping:
            self._take_over_spare_data(node, allocation_node)
        for _, allocation_node, counters in stopping:
            for copy in simulate_node_rejoin(state, selector, allocation_node):
                counters.rebuilt += 1
                counters.rebuilt_bytes += copy.size_bytes
        self._last_emptied = tuple(allocation_node for node, allocation_node, _ in stopping if node.drained)
        for node, allocation_node, counters in stopping:
            self._evacuate_spare(node, allocation_node, counters)
        return [counters.to_forecast(node, number) for node, _, counters in stopping]

    def _evacuate_node(self, node: NodePlan, allocation_node: AllocationNode, counters: _NodeCounters) -> None:
        state = self._state
        selector = self._selector
        if node.drained:
            freshest = (state.nodes[node.fills],) if node.fills else self._last_emptied
            evacuation = simulate_evacuation(state, selector, allocation_node, tiers=[freshest])
            self._record_evacuation(allocation_node, counters, evacuation)
            if node.canary:
                self._single_copy_indices = _list_single_copy_indices(allocation_node, evacuation)
        elif node.moves_last_copies:
            self._record_evacuation(
                allocation_node, counters, simulate_evacuation(state, selector, allocation_node, self._leaves)
            )

    def _start_spares(self, batch: tuple[NodePlan, ...]) -> None:
        for name in dict.fromkeys(
            node.spare for node in batch if node.spare is not None and not node.has_temporary_master
        ):
            if not self._state.nodes[name].present:
                simulate_node_rejoin(self._state, self._selector, self._state.nodes[name])

    def _take_over_spare_data(self, node: NodePlan, allocation_node: AllocationNode) -> None:
        """Give the node the spare node's data directory and its shard copies, if the plan calls for that."""
        if node.spare is None or not node.takes_over:
            return
        spare = self._state.nodes[node.spare]
        self._selector.close(spare)
        simulate_node_stop(self._state, spare)
        for copy in list(spare.copies):
            self._state.move_copy(copy, allocation_node)
        spare.joining = True

    def _evacuate_spare(self, node: NodePlan, allocation_node: AllocationNode, counters: _NodeCounters) -> None:
        """Move the spare node's copies to this node or to others, and remove the spare node."""
        if node.spare is None or not node.empties_spare or node.has_temporary_master:
            return
        spare = self._state.nodes[node.spare]
        self._selector.close(spare)
        self._record_evacuation(
            spare, counters, simulate_evacuation(self._state, self._selector, spare, tiers=[(allocation_node,)])
        )
        simulate_node_stop(self._state, spare)
        simulate_disk_wipe(self._state, spare)
        spare.joining = True

    def _stop_node(self, node: NodePlan, allocation_node: AllocationNode, counters: _NodeCounters) -> None:
        if allocation_node.present:
            waiting, last_copies = simulate_node_stop(self._state, allocation_node)
            if not node.drained:
                counters.waiting, counters.alone = 0 if node.fresh_data else waiting, last_copies
        if node.fresh_data:
            simulate_disk_wipe(self._state, allocation_node)
        if node.to_zone is not None:
            self._state.change_zone(allocation_node, node.to_zone)

    def _record_evacuation(self, node: AllocationNode, counters: _NodeCounters, drained: EvacuationResult) -> None:
        first = not self._first_moves
        for copy, target in drained.moved.items():
            counters.record_move(target.name, copy.size_bytes)
            if first or self._on_move is not None:
                move = Move(copy.group.index.name, copy.group.shard, node.name, target.name)
                if self._on_move is not None:
                    self._on_move(move)
                # The engine would refuse a move to a spare node that has not joined yet.
                if first and target.id and len(self._first_moves) < _FIRST_MOVES_MAX:
                    self._first_moves.append(move)
        counters.dropped += len(drained.dropped)
        for copy in drained.stuck:
            held = copy.is_last_copy
            counters.held += held
            counters.kept += not held
            self._blocked.add(copy, node, held=held)
