"""Rules about cluster health, stability and load."""

from collections.abc import Iterator

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import ALLOCATION_ENABLE, Finding, Health, Observation, ObservedNode
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.remedy_requests import format_replica_update
from shardlift.planning.lifecycle_work import find_pinned_indices, is_recovering, list_indices_with_ism_replicas
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, warns
from shardlift.planning.rules.scope import RuleStage, rule
from shardlift.planning.rules.unassigned import (
    find_unexpected_unassigned_copies,
    is_replica_awaiting_rejoin,
    is_waiting_for_node,
)

# The limits of the CSS load check, from its user guide.
_SEARCH_QUEUE_MAX = 1000
_WRITE_QUEUE_MAX = 200
_CPU_PERCENT_MAX = 90
_LOAD_PER_PROCESSOR_MAX = 0.8
# A busy cluster nearly always has a few pending tasks. More than this means that the master is falling behind.
_PENDING_TASKS_MAX = 10
_SHRINK_ACTIONS = ("indices:admin/resize", "indices:admin/shrink")


@rule(RuleStage.PLAN | RuleStage.NODE)
def cluster_healthy(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster is green, or yellow with an explanation for every unassigned replica.

    Four explanations are accepted: no node of a compatible version can hold the replica, it is waiting for a node that
    the task repairs or for a canary, a lifecycle policy has pinned its index, or `auto_expand_replicas` requests more
    copies than allocation awareness allows. In those cases, waiting for green could take forever, while accepting any
    yellow status could stop the last copy of a shard. No copy may be initializing, unless the node itself is under
    repair. The task waits where it must for relocations, and for the new copies of indices with a lifecycle policy, so
    neither blocks.
    Red always blocks, because the missing primary may be on a disk that the task empties. With `--downtime`, only red
    blocks.
    """
    health = rule_input.observation.health
    if health.status is Health.RED:
        lost = sorted(
            {f"{c.index}[{c.shard}]" for c in rule_input.observation.shards if c.primary and not c.is_serving}
        )
        yield blocks(
            reason="the cluster is red: primary shards are missing",
            evidence=format_names(lost) or "cluster health is red",
            remedy="start the nodes that hold them, then try again; or, if their disks are lost, restore these "
            "indices from a snapshot, which deletes everything written to them since",
        )
        return
    if rule_input.downtime:
        return
    if health.relocating and not health.initializing and rule_input.node is None:
        yield informs(
            reason="shards are relocating, which may delay the first node",
            evidence=f"{health.relocating} relocating",
            remedy="no action is needed: the task disables rebalancing, and waits for these relocations",
        )
    if not rule_input.is_repair and is_recovering(rule_input.observation):
        report = warns if rule_input.nodes_to_repair else blocks
        yield report(
            reason="shards are initializing or relocating",
            evidence=f"{health.initializing} initializing, {health.relocating} relocating",
            remedy="wait until GET _cluster/health shows no relocating or initializing shards, then try again",
            tag=FindingTag.PASSES_BY_ITSELF,
        )
    unexplained = find_unexpected_unassigned_copies(rule_input.observation, rule_input.cluster.held_canary)
    if rule_input.nodes_to_repair:
        unexplained = tuple(
            copy
            for copy in unexplained
            if not is_replica_awaiting_rejoin(copy, rule_input.observation.groups[copy.group])
        )
    if unexplained:
        shown = [f"{c.index}[{c.shard}] {c.unassigned_reason or ''}".strip() for c in unexplained]
        first = unexplained[0]
        copy = {"index": first.index, "shard": first.shard, "primary": first.primary}
        explain = f"find the cause with {request('GET _cluster/allocation/explain', body=copy)}, and fix it"
        enable = rule_input.observation.settings.get_effective_value(ALLOCATION_ENABLE) or "all"
        restricted = rule_input.node is None and enable.lower() != "all"
        yield blocks(
            reason=f"{pluralize(len(unexplained), 'shard copy is', 'shard copies are')} unassigned, "
            "and not because of mixed node versions",
            evidence=format_names(shown),
            remedy=f"{ALLOCATION_ENABLE} is {enable}: enable shard allocation first, and wait for the replicas"
            if restricted
            else explain + _suggest_fewer_replicas(rule_input.observation, first.index),
        )


def _suggest_fewer_replicas(observation: Observation, name: str) -> str:
    """Return remedy text that suggests lowering the replica count to drop unassigned replicas.

    Return an empty string if that would also delete other shard copies.
    """
    index = next((candidate for candidate in observation.indices if candidate.name == name), None)
    groups = [copies for (owner, _), copies in observation.groups.items() if owner == name]
    placed = {sum(copy.node is not None and not copy.search_only for copy in copies) - 1 for copies in groups}
    if index is None or len(placed) > 1 or any(is_waiting_for_node(copy) for copies in groups for copy in copies):
        return ""
    (replicas,) = placed
    if not 0 <= replicas < index.replicas or name in list_indices_with_ism_replicas(observation):
        return ""
    return advise(", or {}, which keeps every started copy", format_replica_update(index, replicas))


@rule(RuleStage.PLAN | RuleStage.NODE)
def cluster_state_at_rest(rule_input: RuleInput) -> Iterator[Finding]:
    """The master has at most 10 pending tasks, and no in-flight shard fetches.

    With a backlog, the routing table may be out of date. A running task waits for the backlog to clear.
    """
    health = rule_input.observation.health
    if health.pending_tasks > _PENDING_TASKS_MAX or health.in_flight_fetch:
        yield blocks(
            reason="the elected master has a backlog",
            evidence=f"{pluralize(health.pending_tasks, 'pending task')} (the limit is {_PENDING_TASKS_MAX}), "
            f"{health.in_flight_fetch} in-flight shard fetches",
            remedy="wait until GET _cluster/pending_tasks is empty, then try again",
            tag=FindingTag.PASSES_BY_ITSELF,
        )


@rule(RuleStage.PLAN | RuleStage.NODE)
def no_running_snapshot(rule_input: RuleInput) -> Iterator[Finding]:
    """No snapshot is running when a node stops.

    A primary cannot relocate during its snapshot, and a snapshot fails if a node stops. So a running snapshot delays
    the task for as long as it advances. The rule blocks only if that cannot be observed.
    """
    running = rule_input.observation.running_snapshots
    if running is None or (running and rule_input.node is not None):
        unknown = running is None
        yield blocks(
            reason="Shardlift cannot determine whether a snapshot is running" if unknown else "a snapshot is running",
            evidence="GET _snapshot/_status failed" if unknown else f"{running} running",
            remedy="wait until GET _snapshot/_status returns an empty list",
        )
    elif running:
        yield informs(
            reason="a snapshot is running, which may delay the task",
            evidence=f"{running} running",
            remedy="no action is needed: the task waits while the snapshot advances",
        )


@rule(RuleStage.PLAN | RuleStage.NODE)
def no_running_work(rule_input: RuleInput) -> Iterator[Finding]:
    """No reindex, update by query, delete by query, shrink, split or clone is running.

    Stopping its node would leave it incomplete. A running task waits up to `SHARDLIFT_SAFETY_TIMEOUT_S`. The check
    accepts the shrink of a lifecycle policy, and ignores the update by query with which Kibana polls for its own tasks.
    A force merge never blocks: the task waits that long for one on the node that is to stop, and then interrupts it.
    """
    observation = rule_input.observation
    work = observation.running_operations
    if rule_input.node is None and observation.merging_nodes:
        yield informs(
            reason="a force merge is running, which may delay the task",
            evidence=f"on {format_names(sorted(observation.merging_nodes))}",
            remedy="no action is needed: the task waits a limited time, and interrupting a merge loses no data",
        )
    if work and rule_input.node is None and find_pinned_indices(observation):
        work = tuple(task for task in work if not task.startswith(_SHRINK_ACTIONS))
    if work is None:
        yield blocks(
            reason="Shardlift cannot determine whether a restart would interrupt a running operation",
            evidence="GET _tasks did not cover all nodes",
            remedy="wait until GET _tasks?actions=*reindex* reports no node_failures, then try again",
        )
    elif work:
        yield blocks(
            reason="a restart would interrupt a running operation",
            evidence=format_names(list(work)),
            remedy="wait until GET _tasks no longer lists it, then try again",
        )


@rule(RuleStage.PLAN)
def no_open_searches(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if a node to be stopped has open scrolls or points in time.

    They are held in the node's memory. After the stop, the next page can be a normal response with missing shards. On
    Elasticsearch, a very large number of concurrent searches can also trigger this warning.
    """
    readiness = rule_input.observation.readiness
    open_searches = {} if readiness is None else readiness.open_searches
    names = [node.name for node in rule_input.nodes_to_stop if node.name in open_searches]
    if names:
        yield warns(
            reason="scrolls or points in time are open; a node stop ends them, so an export can miss documents",
            evidence=f"open search contexts: {format_names([f'{open_searches[name]} on {name}' for name in names])}",
            remedy="let exports finish first; afterwards, repeat any export that does not check `_shards.failed`",
            afterward="repeat any export that ran during the task and does not check `_shards.failed`",
        )


@rule(RuleStage.PLAN, verified_if=lambda rule_input: rule_input.load_check)
def load_low(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--load-check`: each node is below the CSS load limits.

    The limits are 1000 queued searches, 200 queued writes, 90% CPU, and a load of 0.8 per processor. While a node is
    down, the others take over its work.
    """
    if not rule_input.load_check:
        return
    for node in rule_input.observation.nodes:
        for metric, value, limit in list_load_metrics(node):
            if value is None or value >= limit:
                yield blocks(
                    node.name,
                    reason="the node is too busy, or its load is unknown",
                    evidence=f"{metric} is unknown"
                    if value is None
                    else f"{metric} is {value:.2f}, the limit is {limit}",
                    remedy="wait until GET _cat/nodes shows a lower load, or set cluster_load_check to false",
                )


def list_load_metrics(node: ObservedNode) -> tuple[tuple[str, float | None, float], ...]:
    """Return the name, value and limit of each of the node's load metrics. An unknown value is None."""
    load = None if node.load_1m is None or not node.processors else node.load_1m / node.processors
    return (
        ("search queue", node.search_queue, _SEARCH_QUEUE_MAX),
        ("write queue", node.write_queue, _WRITE_QUEUE_MAX),
        ("CPU percent", node.cpu_percent, _CPU_PERCENT_MAX),
        ("load per processor", load, _LOAD_PER_PROCESSOR_MAX),
    )
