"""Tests that Shardlift reverts each cluster setting it changed, unless another client has changed it since."""

import pytest

from shardlift.errors import EngineError
from shardlift.execution.undo_log import UndoLog
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, REBALANCE, RECOVERIES
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import Crash, SimulationLab

VIRTUAL_TIME = True


@pytest.fixture
async def log(lab: SimulationLab) -> UndoLog:
    """Return the undo log of a task that has not started yet."""
    task, lease = await lab.submit_upgrade(), await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    lab.remove_claim()  # the executor would do that at the end
    return UndoLog(Journal(lab.service.store.database, lease), lab.service.backend.open_engine(lab.cluster), task.id)


@pytest.mark.parametrize("layer", ["persistent", "transient"])
async def test_setting_is_changed_and_reverted_in_effective_layer(lab: SimulationLab, log: UndoLog, layer: str) -> None:
    settings = getattr(lab.world, layer)
    settings[REBALANCE] = "replicas"
    await log.set_value(REBALANCE, "none")
    assert (settings, lab.world.get_setting(REBALANCE)) == ({REBALANCE: "none"}, "none")
    assert await log.revert_changes() == ()
    assert settings == {REBALANCE: "replicas"}


async def test_external_setting_change_is_kept_and_reported(lab: SimulationLab, log: UndoLog, wording) -> None:
    await log.set_value(REBALANCE, "none")
    lab.world.persistent[REBALANCE] = "primaries"
    (note,) = await log.revert_changes()
    assert all(value in note for value in (REBALANCE, "'none'", "'primaries'"))
    assert note == wording
    assert lab.world.persistent == {REBALANCE: "primaries"}


async def test_external_setting_change_takes_effect_only_after_task(lab: SimulationLab, log: UndoLog, wording) -> None:
    """The task's settings are reapplied by each node's safety check, and by the next process after a crash."""
    await log.set_value(REBALANCE, "none")
    lab.world.persistent[REBALANCE] = "replicas"
    (note,) = await log.reapply_settings()
    assert note == wording
    assert lab.world.persistent == {REBALANCE: "none"}
    assert await log.reapply_settings() == ()
    lab.world.persistent[REBALANCE] = "primaries"
    await log.set_value(REBALANCE, "none")
    assert lab.world.persistent == {REBALANCE: "none"}
    await log.revert_changes()
    assert lab.world.persistent == {REBALANCE: "primaries"}


async def test_crash_before_setting_change_is_not_reported_as_conflict(lab: SimulationLab, log: UndoLog) -> None:
    def crash_before_put(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "put_setting"):
            raise Crash

    lab.fault = crash_before_put
    with pytest.raises(Crash):
        await log.set_value(REBALANCE, "none")
    lab.fault = lambda *_point: None
    assert lab.world.persistent == {}
    assert await log.reapply_settings() == ()
    assert lab.world.persistent == {REBALANCE: "none"}
    assert await log.revert_changes() == ()
    assert lab.world.persistent == {}


async def test_revert_keeps_list_items_added_by_other_clients(lab: SimulationLab, log: UndoLog) -> None:
    lab.world.persistent[EXCLUDE_ID] = "gone-node"
    await log.add_list_item(EXCLUDE_ID, "ours")
    assert lab.world.persistent == {EXCLUDE_ID: "gone-node,ours"}
    lab.world.persistent[EXCLUDE_ID] = "gone-node,ours,later"
    await log.revert_changes()
    assert lab.world.persistent == {EXCLUDE_ID: "gone-node,later"}


async def test_revert_removes_list_item_from_both_layers(lab: SimulationLab, log: UndoLog) -> None:
    await log.add_list_item(EXCLUDE_NAME, "canary")
    lab.world.transient[EXCLUDE_NAME] = "node-9"
    await log.add_list_item(EXCLUDE_NAME, "canary")
    assert lab.world.transient == {EXCLUDE_NAME: "node-9,canary"}
    await log.revert_changes()
    assert (lab.world.persistent, lab.world.transient) == ({}, {EXCLUDE_NAME: "node-9"})


@pytest.mark.parametrize("chosen", [None, "4"])
async def test_value_set_by_operator_is_not_overwritten(lab: SimulationLab, log: UndoLog, chosen: str | None) -> None:
    lab.world.persistent.update({} if chosen is None else {RECOVERIES: chosen})
    await log.set_if_unset(RECOVERIES, "64")
    assert lab.world.persistent == {RECOVERIES: chosen or "64"}


RATE = "indices.recovery.max_bytes_per_sec"


async def test_rate_limit_is_raised_in_steps_and_reverted(lab: SimulationLab, log: UndoLog) -> None:
    lab.world.transient[RATE] = "20mb"
    assert await log.set_limit(RATE, "40b", known=["20mb"])
    assert await log.set_limit(RATE, "80b", known=["40b"])
    assert lab.world.transient == {RATE: "80b"}
    assert await log.set_limit(RATE, None, known=None)
    assert lab.world.transient == {RATE: "20mb"}
    assert await log.revert_changes() == ()
    assert not await log.is_limit_overridden(RATE)


@pytest.mark.parametrize("theirs", ["20mb", "80mb", None])
async def test_external_rate_limit_change_takes_effect_immediately(
    lab: SimulationLab, log: UndoLog, theirs: str | None, wording
) -> None:
    assert await log.set_limit(RATE, "40b", known=[None])
    lab.world.put_cluster_setting("persistent", RATE, theirs)
    assert not await log.set_limit(RATE, "80b", known=["40b"])
    assert not await log.set_limit(RATE, "80b", known=None), "this task leaves the limit alone from then on"
    (note,) = await log.revert_changes()
    assert RATE in note
    assert note == wording
    assert lab.world.persistent == ({} if theirs is None else {RATE: theirs})
    assert await log.is_limit_overridden(RATE), "a retry leaves it alone, too"


async def test_external_transient_rate_limit_takes_precedence(lab: SimulationLab, log: UndoLog) -> None:
    """Transient settings take precedence over persistent settings."""
    assert await log.set_limit(RATE, "40b", known=[None])
    lab.world.transient[RATE] = "20mb"
    assert not await log.set_limit(RATE, "80b", known=["40b"])
    assert (lab.world.persistent, lab.world.transient) == ({}, {RATE: "20mb"}), (
        "Shardlift's limit is removed immediately"
    )
    await log.revert_changes()
    assert lab.world.transient == {RATE: "20mb"}


async def test_revert_fails_if_cluster_does_not_apply_it(
    lab: SimulationLab, log: UndoLog, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    await log.set_value(REBALANCE, "none")
    await log.add_list_item(EXCLUDE_NAME, "a")

    async def ignore_setting(*_setting: object) -> None:
        """Simulate an engine that acknowledges a setting without applying it."""

    with monkeypatch.context() as patch:
        patch.setattr(log._engine, "put_setting", ignore_setting)
        for key in (EXCLUDE_NAME, REBALANCE):
            with pytest.raises(EngineError) as raised:
                await log.revert_changes(key=key)
            assert key in raised.value.message
            assert raised.value.message == wording
    await log.revert_changes()
    assert not lab.world.persistent


@pytest.mark.parametrize("status", [None, 403, 404])
async def test_jobs_are_paused_for_duration_of_task(lab: SimulationLab, log: UndoLog, status: int | None) -> None:
    """Jobs keep running if the release has no upgrade mode API or the account lacks the privilege."""
    lab.world.jobs |= {"ml"}

    def reject_upgrade_mode(_when: str, what: str, _where: str) -> None:
        if status is not None and what == "set_upgrade_mode":
            raise EngineError("refused", status=status)

    lab.fault = reject_upgrade_mode
    await log.pause_jobs("ml")
    assert lab.world.upgrade_modes == (set() if status else {"ml"})
    await log.revert_changes()
    assert lab.world.upgrade_modes == set()
