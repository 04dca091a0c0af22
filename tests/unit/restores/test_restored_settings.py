"""Tests that the claim and the temporary settings of a task never come back with the global state."""

import pytest

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.model import ALLOCATION_ENABLE, EXCLUDE_NAME, REBALANCE, ClusterSettings
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.restore import NO_INDICES
from shardlift.model.temporary_settings import decode_temporary_settings
from shardlift.simulator import snapshots
from shardlift.simulator.entities import IndexSpec
from shardlift.snapshots.original_settings import compute_original_settings, describe_temporary_settings
from shardlift.store.journal import SettingChange
from shardlift.summary.data import SummaryState
from tests.support.clusters.rebuilt import ELASTICSEARCH_LAB, kill_global_restore, replace_with_empty_cluster, restore
from tests.support.clusters.restores import read_status

VIRTUAL_TIME = True
pytestmark = pytest.mark.lab(**ELASTICSEARCH_LAB)

CLAIM = f"{CLAIM_PREFIX}original"
LIMIT = "indices.recovery.max_bytes_per_sec"
ORIGINAL = {EXCLUDE_NAME: "retired", LIMIT: "80mb", "action.auto_create_index": "false"}


def make_change(kind: str, key: str, before: str | None, ours: str) -> SettingChange:
    return SettingChange(0, "task", kind, "persistent", key, before, ours)


async def lose_cluster_during_a_task(lab, *, has_record: bool = True) -> None:
    """The state directory has nothing about the snapshot. The task has excluded every node of the new cluster."""
    world = lab.world
    world.create_index(IndexSpec("books"))
    during = {**ORIGINAL, CLAIM: "prod", REBALANCE: "none", EXCLUDE_NAME: ",".join(["retired", *world.nodes])}
    record = describe_temporary_settings(ClusterSettings(during), ClusterSettings(ORIGINAL))
    snapshots.start_snapshot(world, "saved", "*", temporary_settings=record if has_record else "")
    await lab.clock.sleep(600)
    replace_with_empty_cluster(lab)
    world.saved_states["saved"].persistent = during


async def test_snapshots_own_record_gives_the_original_settings(lab) -> None:
    await lose_cluster_during_a_task(lab)
    await restore(lab, global_state=True)
    assert lab.world.persistent == ORIGINAL


async def test_exclusion_in_the_snapshot_fails_no_primary(lab) -> None:
    await lose_cluster_during_a_task(lab)
    await restore(lab, global_state=True)
    assert lab.world.find_primary(("books", 0))


async def test_without_a_record_the_settings_of_tasks_are_dropped_and_named(lab) -> None:
    await lose_cluster_during_a_task(lab, has_record=False)
    report = await restore(lab, global_state=True)
    assert lab.world.persistent == {"action.auto_create_index": "false"}
    assert f"{LIMIT}=80mb" in report.warnings[0]


async def test_claim_of_another_installation_on_the_target_stays(lab) -> None:
    await lose_cluster_during_a_task(lab)
    lab.world.persistent[f"{CLAIM_PREFIX}other"] = "staging"
    await restore(lab, global_state=True)
    assert lab.world.persistent == {**ORIGINAL, f"{CLAIM_PREFIX}other": "staging"}


@pytest.mark.parametrize("indices", ["", NO_INDICES])
async def test_next_process_reverts_the_settings_after_a_crash(lab, indices: str) -> None:
    await lose_cluster_during_a_task(lab)
    await kill_global_restore(lab, "after", "begin_restore", indices)
    assert (await read_status(lab)).state is SummaryState.NEEDS_OPERATOR
    await lab.make_runner().finish_pending_work()
    assert lab.world.persistent == ORIGINAL


async def test_dropped_settings_are_still_named_after_a_crash(lab) -> None:
    await lose_cluster_during_a_task(lab, has_record=False)
    await kill_global_restore(lab, "after", "put_setting")
    assert f"{EXCLUDE_NAME}=retired" in " ".join((await restore(lab, NO_INDICES)).warnings)


async def test_settings_of_a_task_that_has_moved_on_during_the_snapshot_are_reverted(lab) -> None:
    await lose_cluster_during_a_task(lab)
    lab.world.saved_states["saved"].persistent |= {EXCLUDE_NAME: "retired,next", ALLOCATION_ENABLE: "primaries"}
    await restore(lab, global_state=True)
    assert lab.world.persistent == ORIGINAL


async def test_global_state_whose_response_is_lost_is_corrected_immediately(lab) -> None:
    def lose_response(*point: str) -> None:
        if point[:2] == ("after", "begin_restore"):
            raise UnknownOutcomeError("timed out")

    await lose_cluster_during_a_task(lab)
    lab.fault = lose_response
    with pytest.raises(UnknownOutcomeError) as raised:
        await restore(lab, global_state=True)
    assert "may have been replaced" in raised.value.message
    assert lab.world.persistent == ORIGINAL


def test_original_settings_keep_what_another_client_has_changed_since() -> None:
    current = {CLAIM: "prod", REBALANCE: "primaries", EXCLUDE_NAME: "retired,canary,late", LIMIT: "160mb"}
    changes = [
        make_change("limit", LIMIT, "80mb", "120mb,160mb"),
        make_change("token", EXCLUDE_NAME, "retired", "canary"),
        make_change("value", REBALANCE, None, "none"),
    ]
    original = compute_original_settings(ClusterSettings(current), changes, "original")
    assert original == ClusterSettings({REBALANCE: "primaries", EXCLUDE_NAME: "retired,late", LIMIT: "80mb"})


def test_original_settings_are_unknown_during_the_task_of_another_installation() -> None:
    assert compute_original_settings(ClusterSettings({CLAIM: "prod"}), (), "other") is None


def test_record_that_the_engine_would_refuse_is_omitted() -> None:
    assert describe_temporary_settings(ClusterSettings({EXCLUDE_NAME: "n" * 1024}), ClusterSettings()) == ""


@pytest.mark.parametrize("text", ["", "[]", '{"a": 1}', '{"a": [1, 2]}', '{"a": ["x"]}'])
def test_invalid_record_counts_as_none(text: str) -> None:
    assert decode_temporary_settings(text) is None
