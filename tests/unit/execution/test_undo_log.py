"""Tests that Shardlift reverts each cluster setting it changed, unless another client has changed it since."""

from __future__ import annotations

import pytest

from shardlift.errors import EngineError
from shardlift.execution.undo_log import UndoLog
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, REBALANCE, RECOVERIES
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import Crash, Lab

VIRTUAL_TIME = True


@pytest.fixture
async def log(lab: Lab) -> UndoLog:
    """Return the undo log of a task that has not started yet."""
    task, lease = await lab.submit(), await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    return UndoLog(Journal(lab.service.store.database, lease), lab.service.backend.engine(lab.cluster), task.id)


@pytest.mark.parametrize("layer", ["persistent", "transient"])
async def test_a_value_changes_and_returns_in_the_layer_that_is_in_force(lab: Lab, log: UndoLog, layer: str) -> None:
    settings = getattr(lab.world, layer)
    settings[REBALANCE] = "replicas"
    await log.set_value(REBALANCE, "none")
    assert (settings, lab.world.setting(REBALANCE)) == ({REBALANCE: "none"}, "none")
    assert await log.restore() == ()
    assert settings == {REBALANCE: "replicas"}


async def test_the_value_of_someone_else_stays_and_is_reported(lab: Lab, log: UndoLog) -> None:
    await log.set_value(REBALANCE, "none")
    lab.world.persistent[REBALANCE] = "primaries"
    assert await log.restore() == (
        f"another client changed {REBALANCE} from 'none' to 'primaries', so Shardlift kept that value",
    )
    assert lab.world.persistent == {REBALANCE: "primaries"}


async def test_the_value_of_someone_else_counts_after_the_task_not_during_it(lab: Lab, log: UndoLog) -> None:
    """The task's settings are reapplied by each node's safety check, and by the next process after a crash."""
    await log.set_value(REBALANCE, "none")
    lab.world.persistent[REBALANCE] = "replicas"
    (note,) = await log.reassert()
    assert "another client" in note
    assert lab.world.persistent == {REBALANCE: "none"}
    assert await log.reassert() == ()
    lab.world.persistent[REBALANCE] = "primaries"
    await log.set_value(REBALANCE, "none")
    assert lab.world.persistent == {REBALANCE: "none"}
    await log.restore()
    assert lab.world.persistent == {REBALANCE: "primaries"}


async def test_a_crash_before_the_change_itself_needs_no_note(lab: Lab, log: UndoLog) -> None:
    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "put_setting"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await log.set_value(REBALANCE, "none")
    lab.fault = lambda *_point: None
    assert lab.world.persistent == {}
    assert await log.reassert() == ()
    assert lab.world.persistent == {REBALANCE: "none"}
    assert await log.restore() == ()
    assert lab.world.persistent == {}


async def test_the_items_of_others_stay_in_a_list(lab: Lab, log: UndoLog) -> None:
    lab.world.persistent[EXCLUDE_ID] = "gone-node"
    await log.add_token(EXCLUDE_ID, "ours")
    assert lab.world.persistent == {EXCLUDE_ID: "gone-node,ours"}
    lab.world.persistent[EXCLUDE_ID] = "gone-node,ours,later"
    await log.restore()
    assert lab.world.persistent == {EXCLUDE_ID: "gone-node,later"}


async def test_our_item_leaves_both_layers_if_someone_sets_the_other_one(lab: Lab, log: UndoLog) -> None:
    await log.add_token(EXCLUDE_NAME, "canary")
    lab.world.transient[EXCLUDE_NAME] = "node-9"
    await log.add_token(EXCLUDE_NAME, "canary")
    assert lab.world.transient == {EXCLUDE_NAME: "node-9,canary"}
    await log.restore()
    assert (lab.world.persistent, lab.world.transient) == ({}, {EXCLUDE_NAME: "node-9"})


@pytest.mark.parametrize("chosen", [None, "4"])
async def test_a_number_that_the_operator_chose_stays(lab: Lab, log: UndoLog, chosen: str | None) -> None:
    lab.world.persistent.update({} if chosen is None else {RECOVERIES: chosen})
    await log.set_if_unset(RECOVERIES, "64")
    assert lab.world.persistent == {RECOVERIES: chosen or "64"}


RATE = "indices.recovery.max_bytes_per_sec"


async def test_a_limit_rises_in_steps_and_returns(lab: Lab, log: UndoLog) -> None:
    lab.world.transient[RATE] = "20mb"
    assert await log.set_limit(RATE, "40b", known=["20mb"])
    assert await log.set_limit(RATE, "80b", known=["40b"])
    assert lab.world.transient == {RATE: "80b"}
    assert await log.set_limit(RATE, None, known=None)
    assert lab.world.transient == {RATE: "20mb"}
    assert await log.restore() == ()
    assert not await log.limit_disputed(RATE)


@pytest.mark.parametrize("theirs", ["20mb", "80mb", None])
async def test_the_limit_of_someone_else_counts_at_once(lab: Lab, log: UndoLog, theirs: str | None) -> None:
    assert await log.set_limit(RATE, "40b", known=[None])
    lab.world.put_cluster_setting("persistent", RATE, theirs)
    assert not await log.set_limit(RATE, "80b", known=["40b"])
    assert not await log.set_limit(RATE, "80b", known=None), "this task leaves the limit alone from then on"
    assert f"another client changed {RATE}" in (await log.restore())[0]
    assert lab.world.persistent == ({} if theirs is None else {RATE: theirs})
    assert await log.limit_disputed(RATE), "a retry leaves it alone, too"


async def test_a_limit_above_ours_counts_too(lab: Lab, log: UndoLog) -> None:
    """Transient settings take precedence over persistent settings."""
    assert await log.set_limit(RATE, "40b", known=[None])
    lab.world.transient[RATE] = "20mb"
    assert not await log.set_limit(RATE, "80b", known=["40b"])
    assert (lab.world.persistent, lab.world.transient) == ({}, {RATE: "20mb"}), "ours goes at once"
    await log.restore()
    assert lab.world.transient == {RATE: "20mb"}


async def test_a_setting_counts_as_restored_only_when_the_cluster_says_so(
    lab: Lab, log: UndoLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    await log.set_value(REBALANCE, "none")
    await log.add_token(EXCLUDE_NAME, "a")

    async def accepts_only(*_setting: object) -> None:
        """Simulate an engine that acknowledges a setting without applying it."""

    with monkeypatch.context() as deaf:
        deaf.setattr(log._engine, "put_setting", accepts_only)
        for key in (EXCLUDE_NAME, REBALANCE):
            with pytest.raises(EngineError, match="although the cluster accepted"):
                await log.restore(key=key)
    await log.restore()
    assert not lab.world.persistent


@pytest.mark.parametrize("status", [None, 403, 404])
async def test_jobs_pause_for_the_length_of_a_task(lab: Lab, log: UndoLog, status: int | None) -> None:
    """Jobs keep running if the release has no upgrade mode API or the account lacks the privilege."""
    lab.world.jobs |= {"ml"}

    def refuse(_when: str, what: str, _where: str) -> None:
        if status is not None and what == "set_upgrade_mode":
            raise EngineError("refused", status=status)

    lab.fault = refuse
    await log.pause_jobs("ml")
    assert lab.world.upgrade_modes == (set() if status else {"ml"})
    await log.restore()
    assert lab.world.upgrade_modes == set()
