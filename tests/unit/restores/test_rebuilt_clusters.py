"""Tests that a restore into an empty cluster brings back the original's objects, and names what still differs."""

from dataclasses import asdict

import pytest

from shardlift.errors import RefusedError
from shardlift.model.cluster_objects import ILM_POLICY, Body, ObjectKind
from shardlift.model.lifecycle import ISM_CONFIG_INDEX
from shardlift.model.restore import NO_INDICES, RestoreReport
from shardlift.simulator import lifecycle, snapshots
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.global_state import list_objects
from shardlift.simulator.objects import put_object
from shardlift.summary.restore_summary import iter_restore_problems
from tests.support.clusters.rebuilt import (
    ELASTICSEARCH_LAB,
    kill_global_restore,
    paste,
    replace_with_empty_cluster,
    restore,
)
from tests.support.clusters.restores import take_snapshot

VIRTUAL_TIME = True
pytestmark = pytest.mark.lab(**ELASTICSEARCH_LAB)

AUTO_CREATE = "action.auto_create_index"


def build_built_in_policy(age: str) -> Body:
    actions = {"delete": {"delete_searchable_snapshot": True}}
    return {"policy": {"phases": {"delete": {"min_age": age, "actions": actions}}, "_meta": {"managed": True}}}


def get_metrics_policy(lab) -> Body:
    return list_objects(lab.world)[ObjectKind.ILM_POLICY]["metrics"]


def list_differences(report: RestoreReport) -> list[str]:
    return [entry.name for entry in report.differences]


@pytest.fixture(autouse=True)
async def original(lab) -> None:
    put_object(lab.world, ObjectKind.ILM_POLICY, "metrics", build_built_in_policy("90d"))
    lab.world.create_index(IndexSpec("cpu", settings={ILM_POLICY: "metrics"}))
    lab.world.create_index(IndexSpec("books"))
    lifecycle.run_policies(lab.world)


async def rebuild(lab) -> None:
    await take_snapshot(lab)
    replace_with_empty_cluster(lab)


@pytest.mark.parametrize("indices", ["", "books"])
async def test_edit_of_a_built_in_policy_comes_back(lab, indices: str) -> None:
    await rebuild(lab)
    await restore(lab, indices)
    assert get_metrics_policy(lab) == build_built_in_policy("90d")


async def test_index_that_the_edited_policy_would_delete_is_suspended(lab) -> None:
    await rebuild(lab)
    await lab.clock.sleep(90 * 86_400)
    assert [entry.index for entry in (await restore(lab)).suspended] == ["cpu"]


async def test_index_is_suspended_if_a_stricter_factory_policy_cannot_be_overwritten(lab) -> None:
    await rebuild(lab)
    put_object(lab.world, ObjectKind.ILM_POLICY, "metrics", build_built_in_policy("1h"))
    lab.world.surroundings.forbidden.add("put_object")
    assert [entry.index for entry in (await restore(lab)).suspended] == ["cpu"]


async def test_late_completion_keeps_an_edit_that_was_made_since(lab) -> None:
    await rebuild(lab)
    await kill_global_restore(lab, "after", "begin_restore")
    put_object(lab.world, ObjectKind.ILM_POLICY, "metrics", build_built_in_policy("365d"))
    await lab.make_runner().finish_pending_work()
    assert get_metrics_policy(lab) == build_built_in_policy("365d")


async def test_late_completion_creates_nothing_for_a_request_that_was_never_sent(lab) -> None:
    put_object(lab.world, ObjectKind.INGEST_PIPELINE, "enrich", {"processors": []})
    await rebuild(lab)
    before = list_objects(lab.world)
    await kill_global_restore(lab, "before", "begin_restore")
    await lab.make_runner().finish_pending_work()
    assert list_objects(lab.world) == before


async def test_emptied_staging_cluster_keeps_its_own_edit(lab) -> None:
    await rebuild(lab)
    lab.world.create_index(IndexSpec("yesterday"))
    lab.world.delete_index("yesterday")
    put_object(lab.world, ObjectKind.ILM_POLICY, "metrics", build_built_in_policy("7d"))
    report = await restore(lab)
    assert get_metrics_policy(lab) == build_built_in_policy("7d")
    assert list_differences(report) == ["metrics"]


async def test_restore_of_the_clusters_own_snapshot_overwrites_nothing(lab) -> None:
    await take_snapshot(lab)
    for name in ("cpu", "books"):
        lab.world.delete_index(name)
    lab.world.surroundings.deletions.clear()
    put_object(lab.world, ObjectKind.ILM_POLICY, "metrics", build_built_in_policy("7d"))
    report = await restore(lab)
    assert (report.overwritten, report.differences) == ((), ())


async def test_built_in_template_of_a_later_release_stays(lab) -> None:
    await rebuild(lab)
    later = {"template": {}, "version": 15, "_meta": {"managed": True}}
    put_object(lab.world, ObjectKind.COMPONENT_TEMPLATE, "metrics@settings", later)
    report = await restore(lab)
    assert list_objects(lab.world)[ObjectKind.COMPONENT_TEMPLATE]["metrics@settings"] == later
    assert report.differences == ()


async def test_differences_are_named_and_the_printed_commands_remove_them(lab, wording) -> None:
    lab.world.put_cluster_setting("persistent", AUTO_CREATE, "false")
    lab.world.put_cluster_setting("transient", "search.max_buckets", "20000")
    put_object(lab.world, ObjectKind.INGEST_PIPELINE, "enrich", {"processors": [], "description": "original"})
    await rebuild(lab)
    put_object(lab.world, ObjectKind.INGEST_PIPELINE, "enrich", {"processors": []})
    report = await restore(lab)
    assert AUTO_CREATE not in lab.world.persistent
    assert [list(map(str, problem)) for problem in iter_restore_problems(asdict(report))] == wording
    await paste(lab, report.commands)
    assert (await restore(lab, NO_INDICES)).differences == ()


async def test_setting_that_may_hold_a_secret_is_named_without_its_value(lab) -> None:
    lab.world.persistent["cluster.metadata.hook"] = "https://ops:hunter2@hooks.example/"
    await rebuild(lab)
    report = await restore(lab)
    assert list_differences(report) == ["cluster.metadata.hook"]
    assert "hunter2" not in repr(report)


@pytest.mark.parametrize(("global_state", "kinds"), [(False, ["setting", "ism_policy"]), (True, ["ism_policy"])])
async def test_restore_without_saved_objects_says_what_is_unknown(lab, global_state: bool, kinds: list[str]) -> None:
    lab.world.create_index(IndexSpec(ISM_CONFIG_INDEX))
    snapshots.start_snapshot(lab.world, "saved", "*")
    snapshots.mark_as_other_tools(lab.world, "saved")
    await lab.clock.sleep(600)
    replace_with_empty_cluster(lab)
    assert [entry.kind for entry in (await restore(lab, global_state=global_state)).differences] == kinds


@pytest.mark.parametrize("is_read_only", [True, False])
async def test_global_state_can_be_added_later_without_writing_to_the_originals_repository(lab, is_read_only) -> None:
    lab.world.put_cluster_setting("persistent", AUTO_CREATE, "false")
    await take_snapshot(lab)
    replace_with_empty_cluster(lab, is_read_only=is_read_only)
    await restore(lab)
    lab.world.create_index(IndexSpec("written-since"))
    assert "no safety snapshot" in (await restore(lab, NO_INDICES, global_state=True)).warnings[0]
    assert lab.world.persistent == {AUTO_CREATE: "false"}
    assert [*lab.world.snapshots] == ["saved"]


@pytest.mark.parametrize(("settings", "days"), [({"index.creation_date": "1"}, 0), ({}, 8)])
async def test_cluster_with_older_data_of_its_own_needs_a_safety_snapshot(lab, settings: dict, days: int) -> None:
    await rebuild(lab)
    await restore(lab)
    lab.world.create_index(IndexSpec("own", settings=settings))
    await lab.clock.sleep(days * 86_400)
    with pytest.raises(RefusedError, match="safety snapshot"):
        await restore(lab, NO_INDICES, global_state=True)
