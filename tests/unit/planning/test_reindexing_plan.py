"""Tests for planning index rebuilds: selection, order, new index definitions and unsupported cases."""

from __future__ import annotations

import pytest

from shardlift.model import EngineKind, IndexBody, IndexSeen, ReindexPlan, Version
from shardlift.planning.estimates.recovery_rate import Load
from shardlift.planning.paths.reindexing import (
    RATE_LEAST,
    RATE_MOST,
    late_settings,
    new_aliases,
    new_body,
    new_name,
    next_rate,
    plan_rebuilds,
    replaces,
    useless,
)
from shardlift.simulator.build import sim_image
from tests.support.clusters.observations import NAMES, copy, index, member, seen

ES = EngineKind.ELASTICSEARCH
TARGET = sim_image("9.2.4", ES)
OLD = {"created_by": ES, "created_on": Version(7, 17, 28)}


def nodes(version: str = "8.19.21", engine: EngineKind = ES, **more: object) -> tuple[object, ...]:
    roomy = {"disk_total_bytes": 10_000, "disk_available_bytes": 9_000}
    return tuple(member(name, version, engine=engine, **{**roomy, **more}) for name in NAMES)


def plan(*indices: IndexSeen, bodies: tuple[IndexBody, ...] = (), **more: object) -> ReindexPlan:
    shards = [copy(NAMES[0], primary=True, index=one.name, size_bytes=len(one.name)) for one in indices]
    observed = seen(**{"indices": indices, "shards": tuple(shards), "nodes": nodes(), **more})
    return plan_rebuilds(observed, TARGET, {body.name: body for body in bodies})


def test_only_old_indices_are_built_again_and_the_smallest_first() -> None:
    found = plan(
        index("orders-2019", **OLD), index("books", **OLD), index("new", created_by=ES, created_on=Version(8, 0, 0))
    )
    assert [(one.index, one.new) for one in found.rebuilds] == [
        ("books", "rebuilt-8-books"),
        ("orders-2019", "rebuilt-8-orders-2019"),
    ]
    assert found.findings == ()


def test_results_of_ended_tasks_are_deleted() -> None:
    assert [(one.index, one.new) for one in plan(index(".tasks", system=True, **OLD)).rebuilds] == [(".tasks", None)]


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
def test_a_write_block_is_announced_where_clients_may_write(body: IndexBody, blocks: bool) -> None:
    (found,) = plan(index(**OLD), bodies=(body,)).rebuilds
    assert found.blocks_writes is blocks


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
def test_what_cannot_be_built_again_has_a_remedy(change: dict, body: dict, reason: str, remedy: str) -> None:
    found = plan(index(**OLD, **change), bodies=(IndexBody("books", **body),))
    assert found.rebuilds == ()
    assert (found.findings[0].rule, found.findings[0].subject) == ("index_compatible", "books")
    assert reason in found.findings[0].reason
    assert remedy in found.findings[0].remedy


def test_an_index_needs_a_primary_room_and_a_possible_name() -> None:
    lost = (copy(None, primary=True), copy(NAMES[0], primary=False))
    assert "primary" in plan(index(**OLD), shards=lost).findings[0].reason
    assert "not enough disk space" in plan(index(**OLD), nodes=nodes(disk_available_bytes=1_501)).findings[0].reason
    assert "too long" in plan(index("b" * 250, **OLD)).findings[0].reason


def test_opensearch_cannot_exchange_indices_of_data_streams() -> None:
    old = index(created_on=Version(1, 3, 20))
    observed = seen(indices=(old,), nodes=nodes("2.19.4", EngineKind.OPENSEARCH))
    found = plan_rebuilds(observed, sim_image("3.4.0"), {"books": IndexBody("books", data_stream="logs")})
    assert "cannot replace a backing index of a data stream" in found.findings[0].reason


def test_a_new_index_must_be_new_enough() -> None:
    assert useless(seen(nodes=nodes()), TARGET) is None
    assert "not 7.17.28" in (useless(seen(nodes=nodes("7.17.28")), TARGET) or "")
    assert "not on 6.8.23" in (useless(seen(nodes=nodes("6.8.23")), sim_image("7.17.28", ES)) or "")


def test_the_new_index_has_the_old_settings_without_those_of_the_engine() -> None:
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
    new = new_body(old, "rebuilt-8-books")
    assert {*new.settings} == {"index.number_of_shards", "index.analysis.analyzer.mine.type"}
    assert (new.mappings["properties"], new.mappings["_meta"]["own"]) == ({}, 1)
    assert replaces(new, old)
    assert not replaces(new, IndexBody("books", {"index.uuid": "another"}))
    assert late_settings(old, blocked=True, rolled_over_ms=None) == {
        "index.default_pipeline": "enrich",
        "index.lifecycle.name": "logs",
        "index.lifecycle.origination_date": "1600000000000",
        "index.blocks.write": "true",
    }
    after_rollover = late_settings(old, blocked=False, rolled_over_ms=1_700_000_000_000)
    assert after_rollover["index.lifecycle.origination_date"] == 1_700_000_000_000
    assert after_rollover["index.lifecycle.indexing_complete"] == "true"
    assert new_aliases(old) == {"all": {"routing": "x"}, "books": {}}


def test_an_index_of_a_data_stream_keeps_its_age_also_without_a_policy() -> None:
    old = IndexBody(".ds-logs-000001", {"index.creation_date": "1600000000000"}, data_stream="logs")
    found = late_settings(old, blocked=False, rolled_over_ms=1_700_000_000_000)
    assert found == {"index.lifecycle.origination_date": 1_700_000_000_000}


def test_names_do_not_grow_from_hop_to_hop() -> None:
    assert new_name("rebuilt-7-books", Version(8, 19, 0)) == "rebuilt-8-books"
    assert new_name(".kibana_1", Version(1, 3, 20)) == ".rebuilt-1-kibana_1"
    assert new_name(".rebuilt-1-kibana_1", Version(2, 19, 4)) == ".rebuilt-2-kibana_1"
    assert new_aliases(IndexBody("rebuilt-7-books", aliases={"books": {}})) == {"books": {}}
    assert new_aliases(IndexBody(".x", {"index.hidden": "true"})) == {".x": {"is_hidden": True}}


def test_the_speed_follows_the_load_within_limits() -> None:
    assert [next_rate(4000, load) for load in Load] == [8000, 4000, 2000, RATE_LEAST]
    assert next_rate(RATE_MOST, Load.CALM) == RATE_MOST
    assert next_rate(RATE_LEAST, Load.BUSY) == RATE_LEAST
