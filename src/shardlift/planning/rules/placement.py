"""Rules about shard placement: sufficient nodes and zones, and indices that cannot be relocated normally."""

from collections.abc import Callable, Collection, Iterator, Sequence

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    EngineKind,
    Finding,
    ObservedIndex,
    Strategy,
    TaskKind,
    Version,
    get_forced_awareness_key,
)
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.remedy_requests import (
    format_index_deletion,
    format_replica_removal,
    format_settings_reset,
    format_settings_update,
)
from shardlift.planning.allocation.eligibility import find_eligible_nodes
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.lifecycle_work import find_managed_indices
from shardlift.planning.roles import get_expected_data_nodes
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, predicts_harm, warns
from shardlift.planning.rules.scope import RestartMode, RuleStage, rule

_FIRST_DANGLING = Version(7, 9, 0)
_COPIES_LEFT_MIN = 2  # the loss of one more node then loses no data
_WARM = Version(3, 0, 0)


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING)
def copies_fit(rule_input: RuleInput) -> Iterator[Finding]:
    """With `drain`, all copies of a shard fit on the other nodes: replicas + 1 <= data nodes - 1.

    Two copies cannot share a node. A spare node counts. For `auto_expand_replicas`, only the lower bound counts.
    Replacements and zone changes have no other strategy, so two copies on the other nodes are enough for them. The
    engine rebuilds the rest when the node rejoins.

    An index is exempt if its tier or filters keep it off all evacuated nodes. If they leave too few nodes for a
    replica, `drain_can_end` warns instead.
    """
    room = count_evacuation_targets(rule_input)
    managed = find_managed_indices(rule_input.observation)  # their policies may set the number of replicas
    for index in list_overreplicated_indices(rule_input):
        copies = get_min_replicas(index) + 1
        yield blocks(
            index.name,
            reason=f"during an evacuation, only {pluralize(room, 'node is', 'nodes are')} left for "
            f"{pluralize(copies, 'copy', 'copies')} of each shard",
            evidence=(
                f"number_of_replicas is {index.replicas}, "
                f"with {pluralize(len(get_expected_data_nodes(rule_input)), 'data node')}"
            ),
            remedy=f"add a data node{rule_input.suggest_strategy(Strategy.IN_PLACE)}"
            + (
                advise(", or {}", format_replica_removal(index, room - 1))
                if room > 0 and index.name not in managed
                else ""
            ),
        )


def list_overreplicated_indices(rule_input: RuleInput) -> list[ObservedIndex]:
    """Return the indices with more shard copies than the other nodes can hold during an evacuation.

    The `copies_fit` rule reports these indices as blocking.
    """
    room = count_evacuation_targets(rule_input)
    if not rule_input.strategy.needs_evacuation or (
        rule_input.kind is not TaskKind.UPGRADING and room >= _COPIES_LEFT_MIN
    ):
        return []
    indices = [index for index in rule_input.observation.indices if index.primaries and get_min_replicas(index) >= room]
    evacuated = get_expected_data_nodes(rule_input).intersection(node.name for node in rule_input.nodes_to_stop)
    return list_short_indices(rule_input, indices, evacuated, lambda index: get_min_replicas(index) + 1)


def list_short_indices(
    rule_input: RuleInput,
    indices: Sequence[ObservedIndex],
    stopping: Collection[str],
    get_copies: Callable[[ObservedIndex], int],
) -> list[ObservedIndex]:
    """Return the indices that lack one of the required copies while one of the `stopping` nodes is down.

    Only an evacuation replaces a copy, and only on another node that can hold the index. A missing data node is assumed
    to be such a node, because its attributes are unknown.
    """
    if not indices:
        return []
    observation = rule_input.observation
    eligible = find_eligible_nodes(observation)
    missing = get_expected_data_nodes(rule_input) - observation.members.keys()
    held = {copy.index for name in stopping for copy in observation.get_node_copies(name)}
    spares = rule_input.spare_names

    def is_short(index: ObservedIndex) -> bool:
        nodes = (eligible[index.name] | missing) - spares
        if index.name not in held and nodes.isdisjoint(stopping):
            return False
        room = len(nodes) - (rule_input.strategy is not Strategy.SURGE)
        return not rule_input.strategy.needs_evacuation or get_copies(index) > room

    return [index for index in indices if is_short(index)]


def count_evacuation_targets(rule_input: RuleInput) -> int:
    """Return the number of data nodes that can hold shard copies while one node is down."""
    return len(get_expected_data_nodes(rule_input) - rule_input.spare_names) - (
        rule_input.strategy is not Strategy.SURGE
    )


def get_min_replicas(index: ObservedIndex) -> int:
    """Return the index's minimum number of replicas, which is the lower bound of `auto_expand_replicas` if set."""
    if not index.has_auto_expand_replicas:
        return index.replicas
    low = index.settings["index.auto_expand_replicas"].partition("-")[0]
    return int(low) if low.isdecimal() else index.replicas


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING)
def zones_present(rule_input: RuleInput) -> Iterator[Finding]:
    """Each forced awareness value has a data node, or is about to get one.

    Otherwise the copies reserved for that zone stay unassigned. A data node without the attribute receives no shards,
    and causes a warning.
    """
    settings = rule_input.observation.settings
    data = [node for node in rule_input.observation.nodes if node.is_data_node]
    names = {node.name for node in data}
    for attribute in parse_list_setting(settings.get_effective_value(AWARENESS_ATTRIBUTES)):
        key = get_forced_awareness_key(attribute)
        here = {node.attributes[attribute] for node in data if attribute in node.attributes}
        if attribute == rule_input.zone_attribute:
            here |= {node.zone for node in rule_input.nodes_to_repair}
            # The list may already name a zone that nodes are about to move to.
            here |= {zone for name, zone in rule_input.to_zones.items() if name in names}
        forced = parse_list_setting(settings.get_effective_value(key))
        missing = [value for value in forced if value not in here]
        if missing:
            remaining = ",".join(value for value in forced if value in here)
            shorter = (
                format_settings_update(settings, {key: remaining})
                if remaining
                else format_settings_reset(settings, {key: ""})
            )
            yield blocks(
                reason=f"forced awareness reserves shard copies for a {attribute} that has no data node",
                evidence=f"{key} is {','.join(forced)}; data nodes are in {format_names(sorted(here)) or 'none'}",
                remedy=advise("start a data node in {}, or {}", format_names(missing), shorter),
            )
        without = [node.name for node in data if attribute not in node.attributes]
        if without:
            yield warns(
                format_names(without),
                reason=f"these data nodes receive no shards, because they lack the awareness attribute {attribute}",
                evidence=f"{AWARENESS_ATTRIBUTES} is {settings.get_effective_value(AWARENESS_ATTRIBUTES)}",
                remedy=f"set node.attr.{attribute} in their configuration and restart them",
            )


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.ROLLING)
def closed_indices_replicated(rule_input: RuleInput) -> Iterator[Finding]:
    """With `drain`, the routing table includes every closed index.

    The engine does not relocate an index that was closed before Elasticsearch 7.2, so it would be lost when its node is
    emptied. Open the index during the task, or upgrade with `in_place`.
    """
    closed = [index for index in rule_input.observation.indices if index.closed and index.primaries]
    if not (rule_input.strategy.needs_evacuation or rule_input.discards_data) or not closed:
        return
    routed = {copy.index for copy in rule_input.observation.shards}
    for index in closed:
        if index.name not in routed:
            yield blocks(
                index.name,
                reason="the engine does not relocate this closed index, so emptying the node would lose its data",
                evidence="it is not in the routing table",
                remedy=advise(
                    "{} and wait for green{}, or {}",
                    request("POST {}/_open", index.name),
                    rule_input.suggest_strategy(Strategy.IN_PLACE),
                    format_index_deletion(index.name),
                ),
            )


@rule(RuleStage.PLAN, ignorable="a search node with mounted indices, on hosts that Shardlift upgrades")
def searchable_snapshots(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns about indices mounted from a snapshot, because each relocation reads from the repository again.

    Every node must be able to reach it. For an upgrade to OpenSearch 3, the rule blocks nodes that combine the role
    `search` with other roles, and dedicated `search` nodes while such indices exist. Upgrade those manually, with the
    role `warm`.
    """
    names = [index.name for index in rule_input.observation.indices if index.is_searchable_snapshot]
    yield from _check_search_role(rule_input, mounted=bool(names))
    if names:
        yield warns(
            format_names(names),
            reason=f"{pluralize(len(names), 'index is', 'indices are')} mounted from snapshots, so each relocation "
            "reads from the repository",
            evidence="index.store.type is snapshot or remote_snapshot",
            remedy=advise(
                "verify each repository that GET _snapshot lists: {}", request("POST _snapshot/REPOSITORY/_verify")
            ),
        )


def _check_search_role(rule_input: RuleInput, *, mounted: bool) -> Iterator[Finding]:
    if rule_input.image.engine is not EngineKind.OPENSEARCH or rule_input.image.version < _WARM:
        return
    for node in rule_input.observation.nodes:
        if "search" not in node.roles or node.version >= _WARM:
            continue
        if len(node.roles) > 1:
            yield blocks(
                node.name,
                reason="OpenSearch 3 forbids combining the role search with other roles, so this node would not start",
                evidence=f"its roles are {', '.join(sorted(node.roles))}",
                remedy="remove the role search from node.roles, and restart the node",
            )
        elif mounted:
            report: Callable[..., Finding] = blocks
            if rule_input.has_operator_installation:  # with --by-hand, the operator can change the role
                report = predicts_harm if rule_input.can_translate_config else warns
            yield report(
                node.name,
                reason="in OpenSearch 3, only nodes with the role warm can open indices mounted from snapshots",
                evidence="its role is search",
                remedy="upgrade with --by-hand, and set node.roles to [ warm ] on this node before its first start",
            )


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.ROLLING, ignorable="a dangling index")
def dangling_indices(rule_input: RuleInput) -> Iterator[Finding]:
    """No index is on a disk but missing from the cluster state (`GET _dangling`).

    An evacuation does not relocate such an index, so it is lost when its node is emptied. The rule blocks a task that
    empties a node, including the rejection of a canary, and otherwise warns. Import or delete the index.
    """
    dangling = rule_input.observation.dangling
    if rule_input.node is not None and not (dangling and rule_input.wipes_data):
        return
    if dangling is None:
        elastic = (node for node in rule_input.observation.nodes if node.engine is EngineKind.ELASTICSEARCH)
        too_old = any(node.version < _FIRST_DANGLING for node in elastic)
        yield informs(
            reason="there may be dangling indices, which are lost when a node is evacuated",
            evidence="Elasticsearch before 7.9 cannot list them" if too_old else "GET _dangling failed",
            remedy="search the node logs for 'dangling'; if GET _cat/indices lists every index you expect, continue",
        )
    elif dangling:
        yield (predicts_harm if rule_input.wipes_data else warns)(
            format_names(list(dangling)),
            reason=(
                f"{pluralize(len(dangling), 'index is', 'indices are')} dangling, and would be lost in an evacuation"
            ),
            evidence="GET _dangling lists them",
            tag=FindingTag.IGNORING_DELETES_DATA,
            remedy=advise(
                "for each index_uuid in GET _dangling, import the index with {}; or {}, which deletes all its "
                "documents",
                request("POST _dangling/UUID?accept_data_loss=true"),
                request("DELETE _dangling/UUID?accept_data_loss=true"),
            ),
        )
