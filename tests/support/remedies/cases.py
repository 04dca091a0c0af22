"""Remedy test cases: a cluster state, the finding that it causes, and the failure that the remedy must prevent."""

from dataclasses import dataclass, field

from shardlift.model import Strategy, TaskKind
from shardlift.model.requests import Intent
from tests.support.engine.blocking_states import (
    ALLOCATION,
    PIN,
    build_cluster_settings_request,
    build_create_index_request,
    build_index_settings_request,
)
from tests.support.remedies import failure_probes
from tests.support.remedies.remedy_parser import RestRequest

OPENSEARCH, ELASTICSEARCH = "opensearch", "elasticsearch"
DOCUMENTS = 3
THIRD = "test-3"  # the only node in its rack and, on Elasticsearch, in the warm tier

_DRAIN, _IN_PLACE = (Intent(TaskKind.UPGRADING, strategy) for strategy in (Strategy.DRAIN, Strategy.IN_PLACE))
_MOVE = Intent(TaskKind.AZ_MIGRATION, Strategy.DRAIN, selected_nodes=frozenset({THIRD}), to_zones={THIRD: "a"})
_AWARE, _ENABLE = f"{ALLOCATION}.awareness", f"{ALLOCATION}.enable"
_LIMIT = "routing.allocation.total_shards_per_node"
_OVERRIDE = "compatibility.override_main_response_version"
# OpenSearch 3 calls this setting slow_cluster_manager_task_logging_threshold.
REMOVED_CLUSTER_SETTING = "cluster.service.slow_master_task_logging_threshold"
REMOVED_INDEX_SETTING = "index.store.hybrid.mmap.extensions"


@dataclass(frozen=True)
class RemedyCase:
    """A cluster state that triggers a finding. Each alternative in the finding's remedy is tested.

    `cause`: the requests that make `rule` report a finding that contains `words`.
    `source`: the function that builds the remedy's requests.
    `trouble`: a failure that must occur before the remedy and not after it. None if the remedy's only request deletes
    the affected object.
    `engine`: the engine to test, or None for both.
    `operation`: `check` for a normal check, `far` for a check whose target version cannot open any of the indices, or
    `rebuild` for the plan to rebuild them.
    """

    source: str
    rule: str
    words: str
    cause: tuple[RestRequest, ...]
    trouble: failure_probes.FailureProbe | None
    intent: Intent = field(default=_DRAIN)
    engine: str | None = None
    operation: str = "check"


def build_populate_requests(
    name: str = "bad", *, mappings: object = None, **settings: object
) -> tuple[RestRequest, ...]:
    method, path, body = build_create_index_request(name, **settings)
    created = (method, path, body if mappings is None else {**body, "mappings": mappings})
    return (created, *(("PUT", f"/{name}/_doc/{at}?refresh=true", {"at": at}) for at in range(DOCUMENTS)))


def build_layered_setting_request(key: str, hidden: object, shown: object) -> RestRequest:
    return ("PUT", "/_cluster/settings", {"persistent": {key: hidden}, "transient": {key: shown}})


def _build_settings_update(**settings: object) -> RestRequest:
    return build_index_settings_request("bad", {key.replace("__", "."): value for key, value in settings.items()})


_PAIR, _EVERYWHERE = build_populate_requests(replicas=1), build_populate_requests(replicas=2)
_FORCED = {f"{_AWARE}.attributes": "zone", f"{_AWARE}.force.zone.values": "a,b,c"}

CASES = {
    "indices without replicas": RemedyCase(
        "availability.report_last_started_copies",
        "last_started_copy",
        "bad[0]",
        (*build_populate_requests(shards=3), *build_populate_requests("bad-too", shards=3, auto_expand_replicas="0-0")),
        failure_probes.is_red_with_node_down,
        _IN_PLACE,
        OPENSEARCH,
    ),
    "writes wait for all copies": RemedyCase(
        "availability.writes_go_on",
        "writes_go_on",
        "bad",
        tuple(
            request
            for name in ("bad", "bad-too")
            for request in build_populate_requests(name, replicas=2, index__write__wait_for_active_shards="all")
        ),
        failure_probes.has_write_errors_with_node_down,
        _IN_PLACE,
        OPENSEARCH,
    ),
    "too many shards for two nodes": RemedyCase(
        "shard_limits.shard_limit_room",
        "shard_limit_room",
        "max_shards_per_node is 2",
        (
            *build_populate_requests(shards=3, replicas=1),
            build_layered_setting_request("cluster.max_shards_per_node", 900, 2),
        ),
        failure_probes.is_creation_blocked_with_node_down,
        _IN_PLACE,
        OPENSEARCH,
    ),
    "one replica too many": RemedyCase(
        "cluster_state._suggest_fewer_replicas",
        "cluster_healthy",
        "unassigned",
        (*build_populate_requests(shards=2, replicas=2), _build_settings_update(number_of_replicas=3)),
        failure_probes.is_degraded,
        _IN_PLACE,
    ),
    "an index that expands to more nodes than there are": RemedyCase(
        "cluster_state._suggest_fewer_replicas",
        "cluster_healthy",
        "unassigned",
        (*_EVERYWHERE, _build_settings_update(auto_expand_replicas="3-all", number_of_replicas=3)),
        failure_probes.is_degraded,
        _IN_PLACE,
    ),
    "a copy on each node": RemedyCase(
        "placement.copies_fit", "copies_fit", "bad", _EVERYWHERE, failure_probes.is_evacuation_blocked
    ),
    "at least a copy on each node": RemedyCase(
        "placement.copies_fit",
        "copies_fit",
        "bad",
        (*_EVERYWHERE, _build_settings_update(auto_expand_replicas="2-2")),
        failure_probes.is_evacuation_blocked,
    ),
    "an exclusion hides another": RemedyCase(
        "leftovers.iter_external_allocation_exclusions",
        "no_leftover_excludes",
        THIRD,
        (*_PAIR, build_layered_setting_request(f"{ALLOCATION}.exclude._name", "test-1", THIRD)),
        failure_probes.is_evacuation_blocked,
    ),
    "an exclusion names a node and a stranger": RemedyCase(
        "leftovers.iter_external_allocation_exclusions",
        "no_leftover_excludes",
        THIRD,
        (*_PAIR, build_cluster_settings_request(**{f"{ALLOCATION}.exclude._name": f"gone,{THIRD}"})),
        failure_probes.is_evacuation_blocked,
    ),
    "allocation is restricted in both layers": RemedyCase(
        "leftovers.allocation_enabled",
        "allocation_enabled",
        "'none'",
        (*_PAIR, build_layered_setting_request(_ENABLE, "primaries", "none")),
        failure_probes.is_replica_unassignable,
        _IN_PLACE,
    ),
    "allocation is restricted for an index": RemedyCase(
        "leftovers.allocation_enabled",
        "allocation_enabled",
        "'primaries'",
        (*_PAIR, _build_settings_update(index__routing__allocation__enable="primaries")),
        failure_probes.is_replica_unassignable,
        _IN_PLACE,
    ),
    "no copy may move": RemedyCase(
        "remedies._suggest_enabling_allocation",
        "drain_can_end",
        "(enable)",
        (*build_populate_requests(), build_layered_setting_request(_ENABLE, "new_primaries", "none")),
        failure_probes.is_evacuation_blocked,
    ),
    "no copy of an index may move": RemedyCase(
        "remedies._suggest_enabling_allocation",
        "drain_can_end",
        "(enable)",
        (*build_populate_requests(), _build_settings_update(index__routing__allocation__enable="none")),
        failure_probes.is_evacuation_blocked,
    ),
    "a node may not vote": RemedyCase(
        "leftovers.voting_exclusions_clean",
        "voting_exclusions_clean",
        THIRD,
        (("POST", f"/_cluster/voting_config_exclusions?node_names={THIRD}", None),),
        failure_probes.is_voting_config_incomplete,
    ),
    "the cluster is read-only in both layers": RemedyCase(
        "leftovers.cluster_writable",
        "cluster_writable",
        "read_only",
        (*_PAIR, build_layered_setting_request("cluster.blocks.read_only", hidden=True, shown=True)),
        failure_probes.is_settings_update_rejected,
    ),
    "a forced rack has no node": RemedyCase(
        "placement.zones_present",
        "zones_present",
        "r1,r2,r3",
        (
            *build_populate_requests(),
            build_cluster_settings_request(
                **{f"{_AWARE}.attributes": "rack", f"{_AWARE}.force.rack.values": "r1,r2,r3"}
            ),
            _build_settings_update(number_of_replicas=2),
        ),
        failure_probes.is_degraded,
        _IN_PLACE,
    ),
    "an index is bound to a node": RemedyCase(
        "remedies._suggest_filter_remedy",
        "drain_can_end",
        "(filter)",
        build_populate_requests(index__routing__allocation__exclude___name="gone", **{PIN: THIRD}),
        failure_probes.is_evacuation_blocked,
    ),
    "the cluster is bound to a rack, and an index has a harmless filter": RemedyCase(
        "remedies._suggest_filter_remedy",
        "drain_can_end",
        "(filter)",
        (
            *build_populate_requests(index__routing__allocation__exclude___name="gone"),
            build_layered_setting_request(f"{ALLOCATION}.include.rack", "r2", "r2"),
        ),
        failure_probes.is_evacuation_blocked,
    ),
    "each node has all that it may of an index": RemedyCase(
        "remedies._suggest_shard_limit_remedy",
        "drain_can_end",
        "(shards_limit)",
        build_populate_requests(shards=3, **{f"index.{_LIMIT}": 1}),
        failure_probes.is_evacuation_blocked,
    ),
    "each node has all that it may, and the index has no limit": RemedyCase(
        "remedies._suggest_shard_limit_remedy",
        "drain_can_end",
        "(shards_limit)",
        (
            *build_populate_requests(shards=3, **{f"index.{_LIMIT}": -1}),
            build_layered_setting_request(f"cluster.{_LIMIT}", 1, 1),
        ),
        failure_probes.is_evacuation_blocked,
    ),
    "a tier has one node": RemedyCase(
        "remedies._suggest_data_tier_remedy",
        "drain_can_end",
        "(data_tier)",
        build_populate_requests(index__routing__allocation__include___tier_preference="data_warm"),
        failure_probes.is_evacuation_blocked,
        engine=ELASTICSEARCH,
    ),
    "a zone will have two nodes": RemedyCase(
        "zones.zone_ceiling",
        "zone_ceiling",
        "only 2 of 3",
        (*_EVERYWHERE, build_cluster_settings_request(**{**_FORCED, f"{_AWARE}.force.zone.values": "a,b,c,d"})),
        failure_probes.is_replica_unassigned_after_move,
        _MOVE,
    ),
    "three copies will not divide by two zones": RemedyCase(
        "replica_balance.check_replica_balance",
        "zone_ceiling",
        "not a multiple of 2",
        (*_EVERYWHERE, build_cluster_settings_request(**_FORCED, **{f"{_AWARE}.balance": True})),
        failure_probes.is_creation_blocked_in_two_zones,
        _MOVE,
        OPENSEARCH,
    ),
    "does not support these cluster settings": RemedyCase(
        "leftovers.format_settings_removal",
        "no_archived_settings",
        REMOVED_CLUSTER_SETTING,
        (build_layered_setting_request(REMOVED_CLUSTER_SETTING, "20s", "30s"),),
        failure_probes.make_presence_probe("/_cluster/settings?flat_settings=true", REMOVED_CLUSTER_SETTING),
        engine=OPENSEARCH,
    ),
    "the cluster pretends to be Elasticsearch": RemedyCase(
        "readiness.clients_supported",
        "clients_supported",
        _OVERRIDE,
        (build_cluster_settings_request(**{_OVERRIDE: True}),),
        failure_probes.make_presence_probe("/", '"7.10.2"'),
        engine=OPENSEARCH,
    ),
    "the target does not know a setting of an index": RemedyCase(
        "removed_settings._advise_static_setting_removal",
        "no_removed_settings",
        REMOVED_INDEX_SETTING,
        build_populate_requests(replicas=1, **{REMOVED_INDEX_SETTING: ["dvd"]}),
        failure_probes.make_presence_probe("/bad/_settings?flat_settings=true", REMOVED_INDEX_SETTING),
        engine=OPENSEARCH,
    ),
    "an index is too old": RemedyCase(
        "old_indices.alternatives", "index_compatible", "bad", _PAIR, None, operation="far"
    ),
    "an old index is closed": RemedyCase(
        "obstacles._check_index_state",
        "index_compatible",
        "it is closed",
        (*_PAIR, ("POST", "/bad/_close", None)),
        failure_probes.is_rebuild_blocked,
        operation="rebuild",
    ),
    "an old index has several blocks": RemedyCase(
        "obstacles._check_index_state",
        "index_compatible",
        "an index block prevents it",
        (
            *_PAIR,
            _build_settings_update(
                index__blocks__read=True, index__blocks__read_only=True, index__blocks__metadata=True
            ),
        ),
        failure_probes.is_rebuild_blocked,
        operation="rebuild",
    ),
    "an old index has no source": RemedyCase(
        "obstacles._check_index_content",
        "index_compatible",
        "complete documents",
        build_populate_requests(mappings={"_source": {"enabled": False}}),
        None,
        operation="rebuild",
    ),
}
