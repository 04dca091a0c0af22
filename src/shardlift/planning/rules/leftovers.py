"""Rules about settings that another operation or an older version has left behind."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import ALLOCATION_ENABLE, ClusterSettings, Finding, TaskKind
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.remedy_requests import format_index_update, format_settings_reset, format_settings_update
from shardlift.planning.allocation.filters import is_filter_match
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.rejection import advise_held_canary
from shardlift.planning.rules.rule_input import (
    RuleInput,
    blocks,
    format_cluster_setting_request,
    format_index_setting_request,
    warns,
)
from shardlift.planning.rules.scope import RuleStage, rule

_INDEX_ENABLE = "index.routing.allocation.enable"
READ_ONLY = ("cluster.blocks.read_only", "cluster.blocks.read_only_allow_delete")
_CREATE_INDEX_BLOCK = "cluster.blocks.create_index"  # OpenSearch only
_FLOOD_BLOCK = "index.blocks.read_only_allow_delete"
_READ_ONLY_BLOCK = "index.blocks.read_only"
_NEEDED_TO_START = (".kibana", ".opensearch_dashboards", ".security", ".opendistro_security")
_FREE_DISK = "free up disk space if a node is above the high watermark, then "
_STORE_MODE = "cluster.remote_store.compatibility_mode"  # OpenSearch only
_EXCLUDE = "cluster.routing.allocation.exclude."


@dataclass(frozen=True, slots=True)
class ForeignExclusion:
    """An allocation exclusion set by another client, with its values, matching nodes and removal request."""

    key: str
    values: list[str]
    matched_nodes: frozenset[str]
    removal: str


def iter_external_allocation_exclusions(rule_input: RuleInput) -> Iterator[ForeignExclusion]:
    """Yield every `cluster.routing.allocation.exclude.*` setting that matches a node and was not set by this task."""
    settings = rule_input.observation.settings
    own = {*rule_input.own_exclusions, rule_input.cluster.held_canary and rule_input.cluster.held_canary.node}
    for key in sorted({*settings.persistent, *settings.transient, *settings.defaults}):
        if not key.startswith(_EXCLUDE):
            continue
        attribute = key.removeprefix(_EXCLUDE)
        excluded = parse_list_setting(settings.get_effective_value(key))
        foreign = {
            token: hit
            for token in excluded
            if token not in own
            and (
                hit := {
                    node.name
                    for node in rule_input.observation.nodes
                    if is_filter_match(node, attribute, (token,), "exclude")
                }
            )
        }
        if foreign:
            remaining = ",".join(token for token in excluded if token not in foreign)
            undo = (
                format_settings_update(settings, {key: remaining})
                if remaining
                else format_settings_reset(settings, {key: ""})
            )
            yield ForeignExclusion(key, list(foreign), frozenset().union(*foreign.values()), undo)


@rule(RuleStage.PLAN)
def canary_decided(rule_input: RuleInput) -> Iterator[Finding]:
    """No earlier upgrade has left its canary excluded from allocation, without an approval or a rejection.

    Another upgrade or an evacuation would move shards to the new version. You can still restart nodes, replace one
    that is down, and repair the canary with a new upgrade if it is down.
    """
    held = rule_input.cluster.held_canary
    if held is None or rule_input.kind is TaskKind.REBOOTING:
        return
    is_canary_down = any(node.name == held.node for node in rule_input.missing_nodes)
    if not (is_canary_down if rule_input.kind is TaskKind.UPGRADING else rule_input.is_only_repairing):
        yield blocks(
            held.node,
            reason="the canary of an earlier task is neither approved nor rejected",
            evidence=f"task {held.task_id} left it excluded from shard allocation",
            remedy=advise_held_canary(rule_input.cluster, held),
        )


@rule(RuleStage.PLAN)
def no_leftover_excludes(rule_input: RuleInput) -> Iterator[Finding]:
    """No allocation exclusion from another client matches a node.

    Two concurrent evacuations can leave shards unassigned. Shardlift never removes exclusions that it did not set.
    """
    for exclude in iter_external_allocation_exclusions(rule_input):
        yield blocks(
            reason="another operation has excluded nodes from shard allocation",
            evidence=f"{exclude.key} contains {format_names(exclude.values)}",
            remedy=advise("when the operation that set it has finished, {}", exclude.removal),
        )


@rule(RuleStage.PLAN | RuleStage.NODE)
def voting_exclusions_clean(rule_input: RuleInput) -> Iterator[Finding]:
    """There are no voting exclusions other than Shardlift's own.

    An exclusion reduces the number of votes, so the next stop could leave the cluster without a master.
    """
    voting = rule_input.observation.voting
    if voting is not None and voting.excluded_names - rule_input.own_exclusions:
        yield blocks(
            reason="another operation has excluded nodes from voting",
            evidence=f"excluded: {format_names(sorted(voting.excluded_names - rule_input.own_exclusions))}",
            remedy=advise(
                "when that operation has finished, {}",
                request("DELETE _cluster/voting_config_exclusions?wait_for_removal=false"),
            ),
        )


@rule(RuleStage.PLAN)
def allocation_enabled(rule_input: RuleInput) -> Iterator[Finding]:
    """Shard allocation is enabled for the cluster and for each index.

    Otherwise shards can neither leave an evacuated node nor return to a restarted one. Manual restarts often leave this
    setting behind.
    """
    settings = rule_input.observation.settings
    value = settings.get_effective_value(ALLOCATION_ENABLE)
    if value is not None and value.lower() != "all":
        yield blocks(
            reason="shard allocation is restricted",
            evidence=f"{ALLOCATION_ENABLE} is {value!r}",
            remedy=format_settings_reset(settings, {ALLOCATION_ENABLE: "all"}),
            tag=FindingTag.ALLOCATION_CAN_BE_ENABLED,
        )
    for index in rule_input.observation.indices:
        index_value = index.settings.get(_INDEX_ENABLE, "all")
        if index_value.lower() != "all":
            yield blocks(
                index.name,
                reason="shard allocation is restricted for this index, so a restart would leave its copies unassigned",
                evidence=f"{_INDEX_ENABLE} is {index_value!r}",
                remedy=format_index_setting_request(index.name, _INDEX_ENABLE, None),
            )


@rule(RuleStage.PLAN)
def cluster_writable(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster has no read-only block, and is not migrating to a remote store.

    With a block, the engine rejects settings updates. During the migration, it does not accept nodes of a newer
    version. The rule warns about blocks that can prevent Kibana, Dashboards or another application from starting:
    `cluster.blocks.create_index`, the flood-stage block on an index, and a read-only Kibana or security index.
    """
    settings = rule_input.observation.settings
    yield from _find_write_blocks(rule_input)
    for key in READ_ONLY:
        if settings.get_effective_value(key) == "true":
            # With a block, the engine accepts only a request that has exactly one setting.
            layers = [name for name in ("transient", "persistent") if key in settings.get_layer(name)]
            yield blocks(
                reason="the cluster is read-only, and rejects all settings updates",
                evidence=f"{key} is true",
                remedy=join_remedies(
                    " and ", (format_cluster_setting_request(name, key, None) for name in layers or ["persistent"])
                ),
            )
    if settings.get_effective_value(_STORE_MODE) == "mixed" and rule_input.kind is TaskKind.UPGRADING:
        yield blocks(
            reason="indices are migrating to a remote store, so the cluster does not accept nodes of a newer version",
            evidence=f"{_STORE_MODE} is mixed",
            remedy=advise("finish the migration, then {}", format_settings_update(settings, {_STORE_MODE: "strict"})),
        )


def _find_write_blocks(rule_input: RuleInput) -> Iterator[Finding]:
    settings = rule_input.observation.settings
    indices = rule_input.observation.indices
    after = replace(settings, transient={}) if rule_input.downtime else settings
    if after.get_effective_value(_CREATE_INDEX_BLOCK) == "true":
        yield warns(
            reason="the cluster rejects new indices, so Dashboards cannot migrate its saved objects",
            evidence=f"{_CREATE_INDEX_BLOCK} is true",
            remedy=advise("{}{}", _FREE_DISK, format_settings_reset(settings, {_CREATE_INDEX_BLOCK: "false"})),
        )
    # A plain write block is no problem: Kibana sets it on the indices of its earlier versions.
    needed = [index for index in indices if index.name.startswith(_NEEDED_TO_START)]
    for key, candidates, first in ((_FLOOD_BLOCK, indices, _FREE_DISK), (_READ_ONLY_BLOCK, needed, "")):
        if names := [index.name for index in candidates if index.settings.get(key) == "true" and not index.closed]:
            yield warns(
                format_names(names),
                reason="these indices reject writes, so an application that writes to them at startup will fail",
                evidence=f"{key} is true",
                remedy=advise("{}{}", first, format_index_update(names, {key: None})),
            )


def format_settings_removal(settings: ClusterSettings, keys: Iterable[str]) -> str:
    """Format a request that removes the given cluster settings, whether persistent or transient."""
    layers = {
        name: {key: None for key in keys if key in settings.get_layer(name)} for name in ("persistent", "transient")
    }
    return request("PUT _cluster/settings", body={name: values for name, values in layers.items() if values})
