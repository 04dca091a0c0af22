"""Tests that the claim and the temporary settings of a task never come back with the global state."""

import pytest

from shardlift.model import EXCLUDE_NAME, REBALANCE, ClusterSettings
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.restore import NO_INDICES
from shardlift.model.temporary_settings import decode_temporary_settings
from shardlift.simulator import snapshots
from shardlift.simulator.entities import IndexSpec
from shardlift.snapshots.original_settings import compute_original_settings, describe_temporary_settings
from shardlift.store.journal import SettingChange
from shardlift.summary.data import SummaryState
from tests.support.clusters.rebuilt import ELASTICSEARCH_LAB, replace_with_empty_cluster, restore
from tests.support.clusters.restores import read_status
from tests.support.clusters.worlds import Crash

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


async def kill_restore(lab, indices: str, after: str) -> None:
    def kill(when: str, request: str, _where: str) -> None:
        if (when, request) == ("after", after):
            raise Crash

    lab.fault = kill
    with pytest.raises(Crash):
        await restore(lab, indices, global_state=True)
    lab.fault = lambda *_: None


@pytest.mark.parametrize("indices", ["", NO_INDICES])
async def test_next_process_reverts_the_settings_after_a_crash(lab, indices: str) -> None:
    await lose_cluster_during_a_task(lab)
    await kill_restore(lab, indices, "begin_restore")
    assert (await read_status(lab)).state is SummaryState.NEEDS_OPERATOR
    await lab.make_runner().finish_pending_work()
    assert lab.world.persistent == ORIGINAL


async def test_dropped_settings_are_still_named_after_a_crash(lab) -> None:
    await lose_cluster_during_a_task(lab, has_record=False)
    await kill_restore(lab, "", "put_setting")
    assert f"{EXCLUDE_NAME}=retired" in " ".join((await restore(lab, NO_INDICES)).warnings)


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
