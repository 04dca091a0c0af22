"""Rules about node order: which nodes may stop together, and which must come first.

They check `RuleInput.batches`, or `RuleInput.node` and the nodes that stop with it.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from shardlift.messages.formatting import format_names, pluralize
from shardlift.model import EngineKind, Finding, Node
from shardlift.planning.plan.votes import count_stoppable_masters
from shardlift.planning.role_holders import COORDINATING, find_service_holders, find_tier_holders
from shardlift.planning.role_usage import find_role_usage
from shardlift.planning.roles import TIERS, get_expected_masters, get_tier_rank, is_master_eligible
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RestartMode, RuleStage, rule
from shardlift.planning.safety import find_last_copies

_TIER_NAMES = (*TIERS, "data", "without data", "dedicated masters")


@dataclass(frozen=True, slots=True)
class _Batch:
    """A group of nodes that stop together.

    `down` lists the nodes that are already down when the batch starts, assuming that earlier batches have rejoined.
    """

    nodes: tuple[Node, ...]
    down: frozenset[str]

    @property
    def names(self) -> frozenset[str]:
        return frozenset(node.name for node in self.nodes)

    @property
    def healthy_nodes(self) -> tuple[Node, ...]:
        return tuple(node for node in self.nodes if node.name not in self.down)

    def __str__(self) -> str:
        return format_names([node.name for node in self.nodes])


def _iter_batches(rule_input: RuleInput) -> Iterator[_Batch]:
    missing = {node.name for node in rule_input.missing_nodes}
    peers = (node for node in rule_input.cluster.nodes if node.name in rule_input.batch_peers)
    together = () if rule_input.node is None else (rule_input.node, *peers)
    for nodes in rule_input.batches or ((together,) if together else ()):
        yield _Batch(nodes, frozenset(missing))
        missing -= {node.name for node in nodes}


@rule(RuleStage.PLAN | RuleStage.BATCHES | RuleStage.NODE, mode=RestartMode.ROLLING)
def unavailable_budget(rule_input: RuleInput) -> Iterator[Finding]:
    """No more nodes are down at the same time than the plan allows: one, or its largest batch.

    A task does not start with more than one missing node, because that indicates another problem. Repairing a missing
    node is always allowed.
    """
    stopping = {node.name for node in rule_input.nodes_to_stop}
    ignored = {*rule_input.observation.unresponsive} - stopping  # `nodes_present` reports these
    out = [node.name for node in rule_input.missing_nodes if node.name not in ignored]
    if not rule_input.batches and rule_input.node is None and len(out) > rule_input.max_nodes_down:
        state = "down or not responding" if rule_input.observation.unresponsive else "not in the cluster"
        yield _report_too_many_nodes_down(
            rule_input,
            rule_input.cluster.name,
            f"{state}: {format_names(out)}",
        )
    for batch in _iter_batches(rule_input):
        others = sorted(batch.down - batch.names)
        if batch.healthy_nodes and len(others) + len(batch.nodes) > rule_input.max_nodes_down:
            evidence = f"{len(batch.nodes)} would stop together; not in the cluster: {format_names(others) or 'none'}"
            yield _report_too_many_nodes_down(rule_input, str(batch), evidence)


def _report_too_many_nodes_down(rule_input: RuleInput, subject: str, evidence: str) -> Finding:
    smaller = ", or use smaller batches" if rule_input.max_nodes_down > 1 else ""
    return blocks(
        subject,
        reason=f"more than {pluralize(rule_input.max_nodes_down, 'node')} would be down at the same time",
        evidence=evidence,
        remedy=f"start the missing nodes and wait until GET _cat/nodes lists them{smaller}; then try again",
    )


# The order is not rechecked before each node: it was safe when planned, and the elected master may have changed since.
@rule(RuleStage.BATCHES, mode=RestartMode.ROLLING)
def tier_order(rule_input: RuleInput) -> Iterator[Finding]:
    """Colder tiers go first: frozen, cold, warm, hot, other data, no data.

    Lifecycle policies move data to colder nodes, and a shard cannot relocate to an older node. A node with several
    tier roles belongs to the warmest, unless an attribute such as `box_type: warm` names its tier. Master-eligible
    nodes follow all others, again by tier. Nodes under repair go first, and the elected master goes last.
    """
    observation = rule_input.observation
    placed = {
        node.name: (is_master_eligible(node, member), get_tier_rank(node, member))
        for node in rule_input.pending_nodes
        if (member := observation.find_node(node.name)) is not None and node.name != observation.elected_master
    }
    remaining = Counter(placed.values())
    for batch in _iter_batches(rule_input):
        in_batch = [placed[node.name] for node in batch.nodes if node.name in placed]
        remaining.subtract(in_batch)
        for can_lead, at in sorted(set(in_batch)):
            colder = [
                rank for (leads, rank), count in remaining.items() if leads is can_lead and rank < at and count > 0
            ]
            if colder:
                yield blocks(
                    str(batch),
                    reason="nodes of a colder tier must come first",
                    evidence=f"these are {_TIER_NAMES[at]}, and nodes of {_TIER_NAMES[min(colder)]} come later",
                    remedy="put the nodes of the colder tier first, or let Shardlift choose the order",
                )


@rule(RuleStage.BATCHES | RuleStage.NODE, mode=RestartMode.ROLLING)
def one_master_at_a_time(rule_input: RuleInput) -> Iterator[Finding]:
    """A master-eligible node stops only while all others are in the cluster, and a batch contains at most one.

    Two of 5 or 6 may stop together, and three of 7 or 8, if three electable nodes remain. In that case, the voting
    configuration must shrink automatically, no node may run Elasticsearch 6, and `cluster.max_voting_config_exclusions`
    must be high enough.
    """
    masters = get_expected_masters(rule_input)
    limit = count_stoppable_masters(rule_input, masters)
    for batch in _iter_batches(rule_input):
        in_batch = [node.name for node in batch.nodes if node.name in masters]
        missing = sorted((batch.down & masters) - batch.names)
        too_many = len(in_batch) > (1 if missing else limit)
        if too_many or (missing and any(node.name in masters for node in batch.healthy_nodes)):
            yield blocks(
                str(batch),
                reason="too many master-eligible nodes would be down at the same time",
                evidence=f"{format_names(in_batch)} would stop; already down: "
                f"{format_names(missing) or 'none'}; at most "
                f"{1 if missing else limit} of {len(masters)} may be down",
                remedy="start the nodes that are down"
                + (", or put fewer master-eligible nodes into a batch" if len(in_batch) > 1 else ""),
            )


@rule(RuleStage.BATCHES | RuleStage.NODE, mode=RestartMode.ROLLING)
def last_old_master(rule_input: RuleInput) -> Iterator[Finding]:
    """The last old master-eligible node waits for all other old nodes.

    Once only newer nodes can be elected, the cluster may reject an old node that restarts.
    """
    members = rule_input.observation.members
    target = rule_input.image.engine is EngineKind.OPENSEARCH, rule_input.image.version
    old = {
        node.name: is_master_eligible(node, members.get(node.name))
        for node in rule_input.pending_nodes
        if node.name not in members or members[node.name].release < target
    }
    masters = sum(old.values())
    others = len(old) - sum(old.values())
    for batch in _iter_batches(rule_input):
        in_batch = [old[name] for name in batch.names if name in old]
        masters, others = masters - sum(in_batch), others - (len(in_batch) - sum(in_batch))
        if any(in_batch) and not masters and others:
            yield blocks(
                str(batch),
                reason="the last old master-eligible node must come after all other old nodes",
                evidence=f"{pluralize(others, 'old node')} without the master role would come later",
                remedy="put the nodes that are not master-eligible first, or let Shardlift choose the order",
            )


@rule(RuleStage.BATCHES, mode=RestartMode.ROLLING)
def no_shared_shards(rule_input: RuleInput) -> Iterator[Finding]:
    """No two nodes of a batch hold copies of the same shard.

    A shard with a copy on every data node needs a started copy outside the batch instead.
    """
    everywhere = {index.name for index in rule_input.observation.indices if index.is_auto_expanded_to_all}
    for batch in _iter_batches(rule_input):
        if len(batch.nodes) < 2:  # noqa: PLR2004  # sharing takes two
            continue
        count = Counter(
            copy.group for node in batch.nodes for copy in rule_input.observation.get_node_copies(node.name)
        )
        twice = [group for group, number in count.items() if number > 1]
        copies = [copy for group in twice if group[0] in everywhere for copy in rule_input.observation.groups[group]]
        lost = find_last_copies(copies, batch.names)
        shared = [group for group in twice if group[0] not in everywhere or group in lost]
        if shared:
            yield blocks(
                str(batch),
                reason=f"{pluralize(len(shared), 'shard has', 'shards have')} copies on more than one of these nodes",
                evidence=format_names([f"{index}[{shard}]" for index, shard in sorted(shared)]),
                remedy="put these nodes into different batches",
            )


@rule(RuleStage.BATCHES, mode=RestartMode.ROLLING)
def tier_stays(rule_input: RuleInput) -> Iterator[Finding]:
    """No batch contains all nodes of a data tier.

    A tier is a role such as `data_warm`, or a node attribute with the value `hot`, `warm`, `cold` or `frozen`. A tier
    with one node causes a warning, because its data is unavailable during the restart, or must be relocated to another
    tier.
    """
    tiers = find_tier_holders(rule_input)
    for batch in _iter_batches(rule_input):
        for tier, names in tiers.items():
            if names <= batch.names:
                yield (warns if len(batch.nodes) == 1 else blocks)(
                    str(batch),
                    reason=f"no node with {tier} would be running at that point",
                    evidence=f"nodes of this tier: {format_names(sorted(names))}",
                    remedy=f"add a node with {tier}"
                    + (", or put these nodes into different batches" if len(batch.nodes) > 1 else ""),
                )


@rule(RuleStage.BATCHES, mode=RestartMode.ROLLING)
def role_stays(rule_input: RuleInput) -> Iterator[Finding]:
    """No batch contains all nodes with a role such as `ingest`, or all coordinating-only nodes.

    The other roles are `ml`, `transform`, `remote_cluster_client`, and OpenSearch's `search` and `warm`. Shardlift
    splits such a batch. If only one node has a role that the cluster uses, the rule warns and reports what fails while
    that node is down. Without an ingest node, every write that uses a pipeline fails, whichever node receives it.
    """
    services = find_service_holders(rule_input)
    for batch in _iter_batches(rule_input):
        for role, names in services.items():
            if not names <= batch.names or names <= batch.down:
                continue
            kind = f"{role} node" if role == COORDINATING else f"node with the role {role}"
            if len(names) > 1:
                yield blocks(
                    str(batch),
                    reason=f"no {kind} would be running at that point",
                    evidence=f"the batch contains all of them: {format_names(sorted(names))}",
                    remedy="put these nodes into different batches",
                )
            elif usage := find_role_usage(rule_input.observation, role):
                yield warns(
                    min(names),
                    reason=f"this is the only {kind}; while it is down, {usage.effect}",
                    evidence=usage.evidence,
                    remedy=f"add a second {kind}, or {usage.workaround}",
                )
