"""Remedy test cases: a cluster state, the finding that it causes, and the failure that the remedy must prevent."""

from __future__ import annotations

from dataclasses import dataclass, field

from shardlift.model import Strategy, TaskKind
from shardlift.model.requests import Intent
from tests.support.engine.blocking_states import ALLOCATION, PIN, index_settings, new_index, persistent
from tests.support.remedies import troubles
from tests.support.remedies.reading import Ask

OPENSEARCH, ELASTICSEARCH = "opensearch", "elasticsearch"
DOCUMENTS = 3
THIRD = "test-3"  # the only node in its rack and, on Elasticsearch, in the warm tier

_DRAIN, _IN_PLACE = (Intent(TaskKind.UPGRADING, one) for one in (Strategy.DRAIN, Strategy.IN_PLACE))
_MOVE = Intent(TaskKind.AZ_MIGRATION, Strategy.DRAIN, chosen=frozenset({THIRD}), to_zones={THIRD: "a"})
_AWARE, _ENABLE = f"{ALLOCATION}.awareness", f"{ALLOCATION}.enable"
_LIMIT = "routing.allocation.total_shards_per_node"
_OVERRIDE = "compatibility.override_main_response_version"
# OpenSearch 3 calls this setting slow_cluster_manager_task_logging_threshold.
UNKNOWN_LATER = "cluster.service.slow_master_task_logging_threshold"
UNKNOWN_TO_INDICES = "index.store.hybrid.mmap.extensions"


@dataclass(frozen=True)
class Case:
    """A cluster state that triggers a finding. Each alternative in the finding's remedy is tested.

    `cause`: the requests that make `rule` report a finding that contains `words`.
    `source`: the function that builds the remedy's requests.
    `trouble`: a failure that must occur before the remedy and not after it. None if the remedy's only request deletes
    the affected object.
    `engine`: the engine to test, or None for both.
    `asked`: `check` for a normal check, `far` for a check whose target version cannot open any of the indices, or
    `rebuild` for the plan to rebuild them.
    """

    source: str
    rule: str
    words: str
    cause: tuple[Ask, ...]
    trouble: troubles.Trouble | None
    intent: Intent = field(default=_DRAIN)
    engine: str | None = None
    asked: str = "check"


def filled(name: str = "bad", *, mappings: object = None, **settings: object) -> tuple[Ask, ...]:
    method, path, body = new_index(name, **settings)
    created = (method, path, body if mappings is None else {**body, "mappings": mappings})
    return (created, *(("PUT", f"/{name}/_doc/{at}?refresh=true", {"at": at}) for at in range(DOCUMENTS)))


def both_layers(key: str, hidden: object, shown: object) -> Ask:
    return ("PUT", "/_cluster/settings", {"persistent": {key: hidden}, "transient": {key: shown}})


def _bad(**settings: object) -> Ask:
    return index_settings("bad", {key.replace("__", "."): value for key, value in settings.items()})


_PAIR, _EVERYWHERE = filled(replicas=1), filled(replicas=2)
_FORCED = {f"{_AWARE}.attributes": "zone", f"{_AWARE}.force.zone.values": "a,b,c"}

CASES = {
    "indices without replicas": Case(
        "availability.only_copies",
        "last_started_copy",
        "bad[0]",
        (*filled(shards=3), *filled("bad-too", shards=3, auto_expand_replicas="0-0")),
        troubles.red_without_a_node,
        _IN_PLACE,
        OPENSEARCH,
    ),
    "writes wait for all copies": Case(
        "availability.writes_go_on",
        "writes_go_on",
        "bad",
        tuple(
            ask
            for name in ("bad", "bad-too")
            for ask in filled(name, replicas=2, index__write__wait_for_active_shards="all")
        ),
        troubles.writes_fail_without_a_node,
        _IN_PLACE,
        OPENSEARCH,
    ),
    "too many shards for two nodes": Case(
        "placement.shard_limit_room",
        "shard_limit_room",
        "max_shards_per_node is 2",
        (*filled(shards=3, replicas=1), both_layers("cluster.max_shards_per_node", 900, 2)),
        troubles.no_new_index_without_a_node,
        _IN_PLACE,
        OPENSEARCH,
    ),
    "one replica too many": Case(
        "cluster_state._surplus_replicas",
        "cluster_healthy",
        "unassigned",
        (*filled(shards=2, replicas=2), _bad(number_of_replicas=3)),
        troubles.not_green,
        _IN_PLACE,
    ),
    "an index that expands to more nodes than there are": Case(
        "cluster_state._surplus_replicas",
        "cluster_healthy",
        "unassigned",
        (*_EVERYWHERE, _bad(auto_expand_replicas="3-all", number_of_replicas=3)),
        troubles.not_green,
        _IN_PLACE,
    ),
    "a copy on each node": Case("placement.copies_fit", "copies_fit", "bad", _EVERYWHERE, troubles.copies_stay),
    "at least a copy on each node": Case(
        "placement.copies_fit",
        "copies_fit",
        "bad",
        (*_EVERYWHERE, _bad(auto_expand_replicas="2-2")),
        troubles.copies_stay,
    ),
    "an exclusion hides another": Case(
        "leftovers.foreign_excludes",
        "no_leftover_excludes",
        THIRD,
        (*_PAIR, both_layers(f"{ALLOCATION}.exclude._name", "test-1", THIRD)),
        troubles.copies_stay,
    ),
    "an exclusion names a node and a stranger": Case(
        "leftovers.foreign_excludes",
        "no_leftover_excludes",
        THIRD,
        (*_PAIR, persistent(**{f"{ALLOCATION}.exclude._name": f"gone,{THIRD}"})),
        troubles.copies_stay,
    ),
    "allocation is restricted in both layers": Case(
        "leftovers.allocation_enabled",
        "allocation_enabled",
        "'none'",
        (*_PAIR, both_layers(_ENABLE, "primaries", "none")),
        troubles.replica_stays_away,
        _IN_PLACE,
    ),
    "allocation is restricted for an index": Case(
        "leftovers.allocation_enabled",
        "allocation_enabled",
        "'primaries'",
        (*_PAIR, _bad(index__routing__allocation__enable="primaries")),
        troubles.replica_stays_away,
        _IN_PLACE,
    ),
    "no copy may move": Case(
        "remedies._enable",
        "drain_can_end",
        "(enable)",
        (*filled(), both_layers(_ENABLE, "new_primaries", "none")),
        troubles.copies_stay,
    ),
    "no copy of an index may move": Case(
        "remedies._enable",
        "drain_can_end",
        "(enable)",
        (*filled(), _bad(index__routing__allocation__enable="none")),
        troubles.copies_stay,
    ),
    "a node may not vote": Case(
        "leftovers.voting_exclusions_clean",
        "voting_exclusions_clean",
        THIRD,
        (("POST", f"/_cluster/voting_config_exclusions?node_names={THIRD}", None),),
        troubles.a_vote_is_missing,
    ),
    "the cluster is read-only in both layers": Case(
        "leftovers.cluster_writable",
        "cluster_writable",
        "read_only",
        (*_PAIR, both_layers("cluster.blocks.read_only", hidden=True, shown=True)),
        troubles.settings_refused,
    ),
    "a forced rack has no node": Case(
        "placement.zones_present",
        "zones_present",
        "r1,r2,r3",
        (
            *filled(),
            persistent(**{f"{_AWARE}.attributes": "rack", f"{_AWARE}.force.rack.values": "r1,r2,r3"}),
            _bad(number_of_replicas=2),
        ),
        troubles.not_green,
        _IN_PLACE,
    ),
    "an index is bound to a node": Case(
        "remedies._filter",
        "drain_can_end",
        "(filter)",
        filled(index__routing__allocation__exclude___name="gone", **{PIN: THIRD}),
        troubles.copies_stay,
    ),
    "the cluster is bound to a rack, and an index has a harmless filter": Case(
        "remedies._filter",
        "drain_can_end",
        "(filter)",
        (
            *filled(index__routing__allocation__exclude___name="gone"),
            both_layers(f"{ALLOCATION}.include.rack", "r2", "r2"),
        ),
        troubles.copies_stay,
    ),
    "each node has all that it may of an index": Case(
        "remedies._shards_limit",
        "drain_can_end",
        "(shards_limit)",
        filled(shards=3, **{f"index.{_LIMIT}": 1}),
        troubles.copies_stay,
    ),
    "each node has all that it may, and the index has no limit": Case(
        "remedies._shards_limit",
        "drain_can_end",
        "(shards_limit)",
        (*filled(shards=3, **{f"index.{_LIMIT}": -1}), both_layers(f"cluster.{_LIMIT}", 1, 1)),
        troubles.copies_stay,
    ),
    "a tier has one node": Case(
        "remedies._data_tier",
        "drain_can_end",
        "(data_tier)",
        filled(index__routing__allocation__include___tier_preference="data_warm"),
        troubles.copies_stay,
        engine=ELASTICSEARCH,
    ),
    "a zone will have two nodes": Case(
        "zones.zone_ceiling",
        "zone_ceiling",
        "only 2 of 3",
        (*_EVERYWHERE, persistent(**{**_FORCED, f"{_AWARE}.force.zone.values": "a,b,c,d"})),
        troubles.replica_stays_away_after_the_move,
        _MOVE,
    ),
    "three copies will not divide by two zones": Case(
        "replica_balance.balance_findings",
        "zone_ceiling",
        "not a multiple of 2",
        (*_EVERYWHERE, persistent(**_FORCED, **{f"{_AWARE}.balance": True})),
        troubles.no_new_index_in_two_zones,
        _MOVE,
        OPENSEARCH,
    ),
    "does not support these cluster settings": Case(
        "leftovers.removal",
        "no_archived_settings",
        UNKNOWN_LATER,
        (both_layers(UNKNOWN_LATER, "20s", "30s"),),
        troubles.still_listed("/_cluster/settings?flat_settings=true", UNKNOWN_LATER),
        engine=OPENSEARCH,
    ),
    "the cluster pretends to be Elasticsearch": Case(
        "readiness.clients_supported",
        "clients_supported",
        _OVERRIDE,
        (persistent(**{_OVERRIDE: True}),),
        troubles.still_listed("/", '"7.10.2"'),
        engine=OPENSEARCH,
    ),
    "the target does not know a setting of an index": Case(
        "removed_settings._while_closed",
        "no_removed_settings",
        UNKNOWN_TO_INDICES,
        filled(replicas=1, **{UNKNOWN_TO_INDICES: ["dvd"]}),
        troubles.still_listed("/bad/_settings?flat_settings=true", UNKNOWN_TO_INDICES),
        engine=OPENSEARCH,
    ),
    "an index is too old": Case("hosts._rebuild", "index_compatible", "bad", _PAIR, None, asked="far"),
    "an old index is closed": Case(
        "reindexing._state",
        "index_compatible",
        "it is closed",
        (*_PAIR, ("POST", "/bad/_close", None)),
        troubles.index_unreadable,
        asked="rebuild",
    ),
    "an old index has several blocks": Case(
        "reindexing._state",
        "index_compatible",
        "an index block prevents it",
        (*_PAIR, _bad(index__blocks__read=True, index__blocks__read_only=True, index__blocks__metadata=True)),
        troubles.index_unreadable,
        asked="rebuild",
    ),
    "an old index has no source": Case(
        "reindexing._content",
        "index_compatible",
        "complete documents",
        filled(mappings={"_source": {"enabled": False}}),
        None,
        asked="rebuild",
    ),
}
