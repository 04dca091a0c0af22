"""Rules about what must keep running: nodes, a majority of the votes, and the last started copy of each shard."""

from collections.abc import Iterable, Iterator
from functools import partial

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Cluster, CopyState, Finding, Node, Observation, ShardCopy, Strategy, TaskKind
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.diagnose_commands import advise_diagnosis
from shardlift.planning.advice.remedy_requests import format_index_update
from shardlift.planning.lifecycle_work import list_indices_with_ism_replicas
from shardlift.planning.plan.votes import find_relocating_masters, find_temporary_master_problem, predict_electorate
from shardlift.planning.roles import get_expected_data_nodes, get_expected_masters
from shardlift.planning.rules.leftovers import iter_external_allocation_exclusions
from shardlift.planning.rules.placement import list_short_indices
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, predicts_harm, warns
from shardlift.planning.rules.scope import RestartMode, RuleStage, rule
from shardlift.planning.rules.unassigned import is_replica_awaiting_rejoin
from shardlift.planning.safety import (
    MASTERS_MIN,
    MINIMUM_MASTERS,
    Shard,
    build_electorate,
    find_last_copies,
    format_shard_names,
    has_legacy_discovery,
)

# The CSS API evacuates each node, so it rejects upgrades with fewer data nodes than this (CSS.0074).
_DATA_NODES_MIN = 3
_ACTIVE = "index.write.wait_for_active_shards"


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.ROLLING)
def nodes_present(rule_input: RuleInput) -> Iterator[Finding]:
    """Every node is in the cluster, or the task repairs it first.

    A missing node that is part of the task is only a warning, because an upgrade often repairs a node that cannot join.
    No healthy node is stopped while another one is missing. A member that does not respond may only be slow, so it
    blocks every task that would stop a healthy node. You can still restart it, or a missing node, on its own.
    """
    repaired = {
        node.name for node in (rule_input.missing_nodes if rule_input.is_repair else rule_input.nodes_to_repair)
    }
    for node in rule_input.missing_nodes:
        if rule_input.node is not None and node.name in {rule_input.node.name, *rule_input.batch_peers}:
            continue
        if node.name in rule_input.observation.unresponsive:
            yield report_unresponsive_member(rule_input, node.name)
            continue
        report = partial(report_missing_node, rule_input.cluster, node, rule_input.observation.members)
        if node.name not in repaired:
            yield report("this task does not include it" if rule_input.node is None else "no other node may stop")
        elif rule_input.kind is TaskKind.REPLACING:
            yield report("Shardlift will replace it", advice="make sure that its old engine stays stopped")
        else:
            advice = "find the cause in its log and fix it; the task will start the node"
            yield report("Shardlift will repair it first", advice=advice)


def report_missing_node(cluster: Cluster, node: Node, members: Iterable[str], then: str, advice: str = "") -> Finding:
    """Return the `nodes_present` finding about a node that has left. With `advice` for its repair, it only warns."""
    remedy = advice or f"check its log and start it; when {node.url} responds and GET _cat/nodes lists it, try again"
    return (warns if advice else blocks)(
        node.name,
        reason=f"the node is not in the cluster; {then}",
        evidence=f"current nodes: {format_names(sorted(members)) or 'none'}",
        remedy=advise_diagnosis(cluster, remedy, [node.name]),
        rule="nodes_present",
    )


def report_unresponsive_member(rule_input: RuleInput, name: str) -> Finding:
    """Return the finding about a member whose state is unknown."""
    return (warns if rule_input.is_only_repairing else blocks)(
        name,
        reason="the node is in the cluster, but not responding",
        evidence="GET _nodes?timeout=3s omits it",
        remedy="check its load, garbage collection and log; wait for it, or restart only this node if it hangs",
        tag=FindingTag.PASSES_BY_ITSELF,
    )


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.ROLLING, ignorable="an unmanaged node")
def members_known(rule_input: RuleInput) -> Iterator[Finding]:
    """Shardlift manages every member of the cluster.

    A task skips a node that has joined since the adoption. An upgrade would leave it on the old version, and the
    cluster may reject it at its next restart. The rule therefore blocks an upgrade, unless that node already runs the
    target version. It warns before other tasks. Adopt the cluster again, stop the node, or upgrade it manually.
    """
    known = {node.name for node in rule_input.cluster.nodes} | rule_input.spare_names
    target = rule_input.image
    for member in (node for node in rule_input.observation.nodes if node.name not in known):
        evidence = f"it runs {member.engine} {member.version} at {member.address}"
        if rule_input.kind is TaskKind.UPGRADING and (member.engine, member.version) != (target.engine, target.version):
            action = "adopt the cluster again, or " * (rule_input.node is None and rule_input.has_operator_installation)
            yield predicts_harm(
                member.name,
                reason="this node is not managed by Shardlift, and would stay on its old version",
                evidence=evidence,
                remedy=f"{action}upgrade it manually; or stop it if it is no longer needed",
            )
        elif rule_input.node is None:
            yield warns(
                member.name,
                reason="this node is not managed by Shardlift, and will be skipped",
                evidence=evidence,
                remedy="adopt the cluster again; or stop it if it is no longer needed",
            )


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING, verified_if=lambda rule_input: rule_input.canary)
def canary_name_clear(rule_input: RuleInput) -> Iterator[Finding]:
    """No node to be upgraded has an unstable name, or a comma or an asterisk in its name.

    Shardlift excludes the canary by name, because its ID may change, and the engine treats that setting as a list of
    patterns. A container without `node.name` or a host name gets a new name each time. Rename the node, or use
    `--no-canary`.
    """
    without = "use --no-canary" if rule_input.kind is TaskKind.UPGRADING else "omit --canary"
    for node in rule_input.nodes_to_stop if rule_input.canary else ():
        if "," in node.name or "*" in node.name:
            yield blocks(
                node.name,
                reason="the node cannot be a canary, because the engine would treat its name as a pattern",
                evidence="the name contains a comma or an asterisk",
                remedy=f"{without}, or change node.name",
            )
        elif (member := rule_input.observation.find_node(node.name)) and (
            member.is_named_after_container or member.reported_name
        ):
            yield blocks(
                node.name,
                reason="the node has no stable name, so it cannot be excluded from allocation as a canary",
                evidence=f"it reports the name {quote_name(member.reported_name or member.name)}",
                remedy=f"{without}; or set node.name, restart the node and adopt the cluster again",
            )


@rule(RuleStage.PLAN | RuleStage.NODE)
def not_leaving(rule_input: RuleInput) -> Iterator[Finding]:
    """No other operation is shutting down a node (`_nodes/shutdown`) or evacuating it.

    Two operations on one node would wait for each other, or one would start what the other has stopped.
    """
    for node in rule_input.nodes_to_stop:
        if node.name in rule_input.observation.shutdown_nodes and node.name in rule_input.observation.members:
            ended = request("DELETE _nodes/{}/shutdown", rule_input.observation.members[node.name].id)
            yield blocks(
                node.name,
                reason="another operation has registered the node for shutdown",
                evidence="GET _nodes/shutdown lists it",
                remedy=advise("wait for that operation to finish, then {}, and try again", ended),
            )
    member = None if rule_input.node is None else rule_input.observation.find_node(rule_input.node.name)
    if member is None:
        return
    for exclude in iter_external_allocation_exclusions(rule_input):
        if member.name in exclude.matched_nodes:
            yield blocks(
                member.name,
                reason="another operation is evacuating the node",
                evidence=f"{exclude.key} contains {format_names(exclude.values)}",
                remedy=advise("wait for the operation that set it, or {}", exclude.removal),
            )


# CSS requires three data nodes for tasks that evacuate every node. Other tasks only need room for the moved copies.
@rule(RuleStage.PLAN, mode=RestartMode.ROLLING, kinds=(TaskKind.UPGRADING, TaskKind.AZ_MIGRATION))
def data_nodes_minimum(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster has enough data nodes: three for `drain`, two for `in_place` and `auto`, one for `surge`.

    A zone change requires three. Restarts and replacements are exempt. While one of three nodes is empty, two copies of
    a shard still fit on separate nodes. A cluster with one data node requires `--downtime`.
    """
    if rule_input.strategy is Strategy.SURGE:
        return  # the spare node joins first; copies_fit and the dry run check where the copies go
    names = sorted(get_expected_data_nodes(rule_input))
    upgrades = rule_input.kind is TaskKind.UPGRADING
    if upgrades and len(rule_input.cluster.nodes) == 1:
        yield blocks(
            reason="a single-node cluster cannot do a rolling upgrade",
            evidence=f"the only node is {format_names(names) or 'unknown'}",
            remedy="add two nodes first",
        )
        return
    stays = rule_input.strategy.keeps_data and upgrades
    least = _DATA_NODES_MIN - 1 if stays else _DATA_NODES_MIN
    if len(names) < least:
        yield blocks(
            reason=f"{'a rolling upgrade' if upgrades else 'a zone change'} requires at least {least} data nodes",
            evidence=f"found {len(names)}: {format_names(names) or 'none'}",
            remedy=f"add {pluralize(least - len(names), 'data node')} first"
            + (", or use --strategy in_place" if upgrades and len(names) == _DATA_NODES_MIN - 1 else ""),
        )


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.ROLLING)
def master_quorum(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster has a master, and the remaining nodes can elect one.

    This requires three master-eligible nodes, a majority of the voting configuration (on Elasticsearch 6.8,
    `discovery.zen.minimum_master_nodes`), and one remaining node that is not `voting_only`. With two master-eligible
    nodes, one holds the only vote, and stopping it halts the cluster. `surge` adds a third, and `--downtime` stops all
    nodes together. The rule warns if dedicated masters on Elasticsearch 6.8 change zones without a temporary master.
    """
    if rule_input.observation.elected_master is None:
        yield blocks(
            reason="the cluster has no elected master",
            evidence="the cluster state lists none",
            remedy="wait for an election; if GET _cat/master shows no master after a minute, check the node logs",
        )
    masters = get_expected_masters(rule_input)
    if masters.isdisjoint(node.name for node in rule_input.nodes_to_stop):
        return
    if rule_input.strategy is Strategy.SURGE and rule_input.node is None and len(masters) == MASTERS_MIN - 1:
        return  # the spare node will be the third; the same rule checks that once it has joined
    if len(masters) < MASTERS_MIN:
        yield blocks(
            reason=f"the cluster has fewer than {MASTERS_MIN} master-eligible nodes, so stopping one can halt it",
            evidence=f"master-eligible nodes: {format_names(sorted(masters)) or 'none'}",
            remedy=f"add {pluralize(MASTERS_MIN - len(masters), 'master-eligible node')}, then try again",
        )
        return
    problem = _find_quorum_problem(rule_input, masters)
    if problem is not None:
        yield blocks(
            rule_input.cluster.name if rule_input.node is None else rule_input.node.name,
            reason="the remaining nodes could not elect a master",
            evidence=problem,
            remedy="start the master-eligible nodes that are down, or add more, then try again",
        )
    problem = (
        find_temporary_master_problem(rule_input)
        if rule_input.node is None and find_relocating_masters(rule_input)
        else None
    )
    if problem is not None:
        yield informs(
            reason="adding a temporary master before the masters change zones could cause a split brain",
            evidence=problem,
            remedy="no action is needed: one master moves at a time, and the others form a majority",
        )


def _find_quorum_problem(rule_input: RuleInput, masters: frozenset[str]) -> str | None:
    """Return the reason why the remaining nodes could not elect a master, or None.

    If `rule_input.node` is set, check that node's batch against the current cluster state. Otherwise, check all planned
    stops. Repairing a missing node does not reduce the number of voters, and a plan repairs such nodes first.
    """
    observation = rule_input.observation
    if rule_input.is_repair:
        return None
    if rule_input.node is not None:
        minimum = observation.settings.get_effective_value(MINIMUM_MASTERS)
        return build_electorate(observation.nodes, observation.voting, minimum).find_quorum_problem(
            rule_input.batch_peers | {rule_input.node.name}
        )
    # A temporary master is in the cluster while any of these is down.
    replaced = frozenset() if has_legacy_discovery(observation.nodes) else find_relocating_masters(rule_input)
    expected = predict_electorate(rule_input)
    stopping = [node.name for node in rule_input.nodes_to_stop if node.name in masters - replaced]
    return next(filter(None, (expected.find_quorum_problem({name}) for name in stopping)), None)


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.ROLLING)
def last_started_copy(rule_input: RuleInput) -> Iterator[Finding]:
    """Each shard on a node to be stopped has a started copy on another node.

    This is checked before each stop, with every strategy, and an initializing copy does not count. With `in_place`, it
    must also hold for the whole plan. If that begins with a repair, it counts the replicas that are recovering or
    waiting for that node. Add a replica, or use `auto` or `drain`. Like `auto`, a restart first relocates each shard's
    only started copy.
    """
    if not rule_input.skips_evacuation and rule_input.node is None:
        return
    other = ", or omit --no-migrate-data" if rule_input.discards_data else rule_input.suggest_strategy(Strategy.AUTO)
    for node in rule_input.nodes_to_stop:
        if single_copies := find_single_copy_shards(rule_input, node.name):
            yield report_last_started_copies(
                node.name, format_shard_names(single_copies), rule_input.observation, other
            )


def find_single_copy_shards(rule_input: RuleInput, node: str) -> frozenset[Shard]:
    """Return the shards that would have no started copy if this node stopped, once planned repairs are done."""
    groups = rule_input.observation.groups
    shards = {copy.group for copy in rule_input.observation.get_node_copies(node)}
    copies = [copy for shard in shards for copy in groups[shard]]
    single_copies = find_last_copies(copies, rule_input.batch_peers | {node})
    if rule_input.node is None and rule_input.nodes_to_repair:
        single_copies -= {copy.group for copy in copies if _is_replica_returning(copy, groups[copy.group])}
    return single_copies


def _is_replica_returning(copy: ShardCopy, group: Iterable[ShardCopy]) -> bool:
    """Return whether a replica waits for its node, or is recovering because the engine has stopped waiting."""
    return is_replica_awaiting_rejoin(copy, group) or (not copy.primary and copy.state is CopyState.INITIALIZING)


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING)
def writes_go_on(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if `index.write.wait_for_active_shards` requires the copies on a node to be stopped.

    Writes to that index would wait for the node, and fail after a minute. Remove the setting during the task. An
    evacuated node counts only if no other node can hold its copy.
    """
    strict = []
    for index in rule_input.observation.indices:
        wanted = index.settings.get(_ACTIVE, "1")
        if index.replicas and (wanted == "all" or (wanted.isdecimal() and int(wanted) > index.replicas)):
            strict.append(index)
    stopping = {node.name for node in rule_input.nodes_to_stop}
    waiting = [
        index.name for index in list_short_indices(rule_input, strict, stopping, lambda index: index.replicas + 1)
    ]
    if waiting:
        yield warns(
            format_names(waiting),
            reason="writes to these indices wait for all copies, so they fail while a node is down",
            evidence=f"{_ACTIVE} of {waiting[0]} requires every copy",
            remedy=advise("{} until the task has finished", format_index_update(waiting, {_ACTIVE: None})),
            afterward=f"if you removed {_ACTIVE} from {format_names([*map(quote_name, waiting)])}, set it again",
        )


def report_last_started_copies(node: str, shards: list[str], observation: Observation, other: str = "") -> Finding:
    """Build the `last_started_copy` finding for shards whose only started copy is on this node.

    The remedy includes a request that sets the replica count to one. It omits indices that already have replicas
    configured, because the request could only lower their count.

    Each of `shards` is formatted as `index[number]`.
    `other`: an alternative to append to the remedy.
    """
    names = {shard.rpartition("[")[0] for shard in shards}
    by_policy = names & list_indices_with_ism_replicas(observation)
    bare = sorted(
        (
            index
            for index in observation.indices
            if index.name in names and index.name not in by_policy and not index.replicas
        ),
        key=lambda index: index.name,
    )
    fixed, expanding = (
        [index.name for index in bare if index.has_auto_expand_replicas is expands] for expands in (False, True)
    )
    requests = [
        *([format_index_update(fixed, {"index.number_of_replicas": 1})] if fixed else []),
        *([format_index_update(expanding, {"index.auto_expand_replicas": "1-1"})] if expanding else []),
        *(["give the indices a replica in their ISM policy, which sets that number"] if by_policy else []),
    ]
    return blocks(
        node,
        reason=f"{pluralize(len(shards), 'shard has', 'shards have')} no other started copy",
        evidence=format_names(shards),
        remedy=advise(
            "{}, and wait for green", join_remedies(" and ", requests) or "give each of them a replica on another node"
        )
        + other,
        rule="last_started_copy",
    )
