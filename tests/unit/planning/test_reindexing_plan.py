"""Tests for planning index rebuilds: selection, order, new index definitions and unsupported cases."""

import pytest

from shardlift.model import EngineKind, IndexBody, ObservedIndex, ReindexPlan, Version
from shardlift.model.cluster_objects import IndexLinks
from shardlift.model.rebuilt_names import make_rebuilt_index_name
from shardlift.planning.estimates.recovery_rate import LoadLevel
from shardlift.planning.reindex.definitions import (
    build_deferred_settings,
    build_replacement_aliases,
    build_replacement_index,
    keep_shard_routing,
)
from shardlift.planning.reindex.marker import is_replacement_for
from shardlift.planning.reindex.plan import (
    RATE_MAX,
    RATE_MIN,
    compute_next_reindex_rate,
    find_rebuild_problem,
    plan_rebuilds,
)
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.observations import (
    NAMES,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_shard_copy,
)

ES = EngineKind.ELASTICSEARCH
TARGET = make_sim_image("9.2.4", ES)
OLD = {"created_by": ES, "created_on": Version(7, 17, 28)}


def make_nodes(version: str = "8.19.21", engine: EngineKind = ES, **more: object) -> tuple[object, ...]:
    roomy = {"disk_total_bytes": 10_000, "disk_available_bytes": 9_000}
    return tuple(make_observed_node(name, version, engine=engine, **{**roomy, **more}) for name in NAMES)


def make_plan(*indices: ObservedIndex, bodies: tuple[IndexBody, ...] = (), **more: object) -> ReindexPlan:
    shards = [
        make_shard_copy(NAMES[0], primary=True, index=index.name, size_bytes=len(index.name)) for index in indices
    ]
    observed = make_observation(**{"indices": indices, "shards": tuple(shards), "nodes": make_nodes(), **more})
    return plan_rebuilds(observed, TARGET, {body.name: body for body in bodies})


def test_only_old_indices_are_rebuilt_smallest_first() -> None:
    result = make_plan(
        make_observed_index("orders-2019", **OLD),
        make_observed_index("books", **OLD),
        make_observed_index("new", created_by=ES, created_on=Version(8, 0, 0)),
    )
    assert [(rebuild.index, rebuild.new) for rebuild in result.rebuilds] == [
        ("books", "rebuilt-8-books"),
        ("orders-2019", "rebuilt-8-orders-2019"),
    ]
    assert result.findings == ()


def test_tasks_index_is_deleted_instead_of_rebuilt() -> None:
    assert [
        (rebuild.index, rebuild.new)
        for rebuild in make_plan(make_observed_index(".tasks", system=True, **OLD)).rebuilds
    ] == [(".tasks", None)]


@pytest.mark.parametrize(
    ("body", "blocks"),
    [
        (IndexBody("books"), True),
        (IndexBody("books", {"index.blocks.write": "true"}), False),
        (IndexBody("books", data_stream="logs"), False),
        (IndexBody("books", aliases={"all": {"is_write_index": False}}), False),
        (IndexBody("books", aliases={"all": {"is_write_index": True}}), True),
    ],
)
def test_plan_reports_write_block_for_writable_indices(body: IndexBody, blocks: bool) -> None:
    (result,) = make_plan(make_observed_index(**OLD), bodies=(body,)).rebuilds
    assert result.blocks_writes is blocks


@pytest.mark.parametrize(
    ("change", "body", "reason", "remedy"),
    [
        ({"closed": True}, {}, "closed", "POST books/_open"),
        ({"settings": {"index.blocks.read_only": "true"}}, {}, "an index block prevents it", "PUT books/_settings"),
        ({"settings": {"index.store.type": "snapshot"}}, {}, "searchable snapshot", "restore it"),
        ({"settings": {"index.xpack.ccr.following_index": "true"}}, {}, "remote cluster", "_ccr/unfollow"),
        ({"settings": {"index.frozen": "true"}}, {}, "it is frozen", "POST books/_unfreeze"),
        ({"system": True}, {}, "system index", "_migration/system_features"),
        ({}, {"mappings": {"_source": {"enabled": False}}}, "store complete documents", "fill a new index"),
        ({}, {"mappings": {"_source": {"excludes": ["text"]}}}, "store complete documents", "fill a new index"),
    ],
)
def test_index_that_cannot_be_rebuilt_gets_remedy(change: dict, body: dict, reason: str, remedy: str) -> None:
    result = make_plan(make_observed_index(**OLD, **change), bodies=(IndexBody("books", **body),))
    assert result.rebuilds == ()
    assert (result.findings[0].rule, result.findings[0].subject) == ("index_compatible", "books")
    assert reason in result.findings[0].reason
    assert remedy in result.findings[0].remedy


def test_rebuild_requires_primary_disk_space_and_valid_name(wording) -> None:
    lost = (make_shard_copy(None, primary=True), make_shard_copy(NAMES[0], primary=False))
    full = make_nodes(disk_available_bytes=1_501)
    assert make_plan(make_observed_index(**OLD), shards=lost).findings[0].reason == wording(name="lost_primary")
    assert make_plan(make_observed_index(**OLD), nodes=full).findings[0].reason == wording(name="full_disk")
    assert make_plan(make_observed_index("b" * 250, **OLD)).findings[0].reason == wording(name="long_name")


def test_opensearch_cannot_replace_data_stream_backing_index(wording) -> None:
    old = make_observed_index(created_on=Version(1, 3, 20))
    observed = make_observation(indices=(old,), nodes=make_nodes("2.19.4", EngineKind.OPENSEARCH))
    result = plan_rebuilds(observed, make_sim_image("3.4.0"), {"books": IndexBody("books", data_stream="logs")})
    assert result.findings[0].reason == wording


def test_rebuild_requires_recent_enough_cluster_version() -> None:
    assert find_rebuild_problem(make_observation(nodes=make_nodes()), TARGET) is None
    assert "not 7.17.28" in (find_rebuild_problem(make_observation(nodes=make_nodes("7.17.28")), TARGET) or "")
    assert "not on 6.8.23" in (
        find_rebuild_problem(make_observation(nodes=make_nodes("6.8.23")), make_sim_image("7.17.28", ES)) or ""
    )


def test_new_index_inherits_settings_except_internal_ones() -> None:
    settings = {
        "index.uuid": "u1",
        "index.version.created": "7172899",
        "index.creation_date": "1600000000000",
        "index.number_of_shards": "2",
        "index.analysis.analyzer.mine.type": "standard",
        "index.default_pipeline": "enrich",
        "index.lifecycle.name": "logs",
        "index.soft_deletes.enabled": "false",
    }
    old = IndexBody("books", settings, {"_meta": {"own": 1}, "properties": {}}, {"all": {"routing": "x"}})
    new = build_replacement_index(old, "rebuilt-8-books")
    assert {*new.settings} == {"index.number_of_shards", "index.analysis.analyzer.mine.type"}
    assert (new.mappings["properties"], new.mappings["_meta"]["own"]) == ({}, 1)
    assert is_replacement_for(new, old)
    assert not is_replacement_for(new, IndexBody("books", {"index.uuid": "another"}))
    assert build_deferred_settings(old) == {
        "index.default_pipeline": "enrich",
        "index.final_pipeline": None,
        "index.blocks.write": None,
    }
    assert build_replacement_aliases(old) == {"all": {"routing": "x"}, "books": {}}


@pytest.mark.parametrize(
    ("shards", "routing_shards", "kept"), [(3, 30, "30"), (5, 5, "5"), (3, 768, None), (1, 1, None)]
)
def test_copy_routes_documents_like_the_original(shards: int, routing_shards: int, kept: str | None) -> None:
    definition = IndexBody("new", {"index.number_of_shards": str(shards)})
    settings = keep_shard_routing(definition, IndexLinks(routing_shards=routing_shards)).settings
    assert settings.get("index.number_of_routing_shards") == kept


def test_swap_always_names_the_copy_so_that_it_fails_without_it() -> None:
    assert build_replacement_aliases(IndexBody("rebuilt-7-books")) == {"rebuilt-7-books": {}}


def test_repeated_rebuilds_do_not_stack_name_prefixes() -> None:
    assert make_rebuilt_index_name("rebuilt-7-books", Version(8, 19, 0)) == "rebuilt-8-books"
    assert make_rebuilt_index_name(".kibana_1", Version(1, 3, 20)) == ".rebuilt-1-kibana_1"
    assert make_rebuilt_index_name(".rebuilt-1-kibana_1", Version(2, 19, 4)) == ".rebuilt-2-kibana_1"
    assert build_replacement_aliases(IndexBody("rebuilt-7-books", aliases={"books": {}})) == {"books": {}}
    assert build_replacement_aliases(IndexBody(".x", {"index.hidden": "true"})) == {".x": {"is_hidden": True}}


def test_reindex_rate_adapts_to_load_within_limits() -> None:
    assert [compute_next_reindex_rate(4000, load) for load in LoadLevel] == [8000, 4000, 2000, RATE_MIN]
    assert compute_next_reindex_rate(RATE_MAX, LoadLevel.CALM) == RATE_MAX
    assert compute_next_reindex_rate(RATE_MIN, LoadLevel.BUSY) == RATE_MIN
