"""Tests for restores of indices with allocation filters, and of mounted indices, on a simulated cluster."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import EngineError, RefusedError, UsageError
from shardlift.model import Severity
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.restore import NO_INDICES, DroppedFilter, RestoreOptions
from shardlift.model.values.renaming import RenamePattern
from shardlift.restores.service import StartedRestore
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.summary.recovery_options import describe_insufficient_snapshots
from shardlift.summary.restore_summary import summarize_restore
from tests.support.clusters.worlds import Crash, SimulationLab, open_lab

VIRTUAL_TIME = True
ZONE = "index.routing.allocation.require.zone"
ORPHAN, KEPT = "index-0", "index-1"
DROPPED = (DroppedFilter(ORPHAN, ZONE, "gone"),)
REPLACE = RestoreOptions(replace=True, confirm="lab-1")


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[SimulationLab]:
    """Yield a cluster with the snapshot "saved". No node meets the filter of one index."""
    async with open_lab(tmp_path) as lab:
        lab.world.put_index_setting(ORPHAN, ZONE, "gone")
        lab.world.put_index_setting(KEPT, ZONE, "zone-a")
        lab.world.indices[ORPHAN].aliases["shelf"] = {}
        await take_snapshot(lab, "saved")
        yield lab


async def take_snapshot(lab: SimulationLab, name: str) -> None:
    await lab.service.snapshots.create(lab.cluster, name)
    await lab.clock.sleep(600)


async def forget_settings(lab: SimulationLab, snapshot: str = "saved") -> None:
    """Remove the saved index settings, which earlier releases did not save."""
    store = SnapshotObjectStore(lab.service.store.database, lab.service.keys._store.encryption)
    uuid = lab.world.snapshots[snapshot].uuid
    saved = await store.load(lab.cluster.project_id, uuid)
    await store.save(lab.cluster, uuid, replace(saved, placements={}), lab.clock.now(), ())


def delete_indices(lab: SimulationLab) -> None:
    for name in [*lab.world.indices]:
        lab.world.delete_index(name)


async def restore(lab: SimulationLab, snapshot: str = "saved", rename: str = "", **more) -> StartedRestore:
    renaming = RenamePattern.from_template(rename)
    return await lab.service.restores.start_restore(lab.cluster, snapshot, renaming=renaming, **more)


def get_filters(lab: SimulationLab) -> dict[str, str | None]:
    return {name: index.settings.get(ZONE) for name, index in lab.world.indices.items()}


async def list_unassigned(lab: SimulationLab) -> list[str]:
    await lab.clock.sleep(600)
    lab.world.advance()
    return [copy.index for copy in lab.world.routing.list_unassigned()]


async def fetch_advice(lab: SimulationLab) -> str:
    await lab.clock.sleep(600)
    (state,) = (await lab.service.restores.list_restores(lab.cluster)).restores
    return summarize_restore(state.snapshot, "lab-1", state.indices).advice


def fail_call(lab: SimulationLab, call: str, error: BaseException, *, skip: int = 0) -> None:
    seen = []

    def fail(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", call):
            seen.append(what)
            if len(seen) == skip + 1:
                raise error

    lab.fault = lab.interceptor.read_fault = fail


@pytest.mark.parametrize("is_known", [True, False], ids=["saved settings", "earlier release"])
@pytest.mark.parametrize("options", [None, REPLACE], ids=["deleted", "replaced"])
async def test_only_the_unmet_filter_is_dropped(lab: SimulationLab, options, is_known: bool) -> None:
    if not is_known:
        await forget_settings(lab)
    if options is None:
        delete_indices(lab)
    started = await restore(lab, options=options)
    assert get_filters(lab) == {ORPHAN: None, KEPT: "zone-a"}
    assert started.report.dropped_filters == DROPPED
    assert await list_unassigned(lab) == []
    assert [*lab.world.indices[ORPHAN].aliases] == ["shelf"]


async def test_known_filter_needs_no_change_besides_the_restore(lab: SimulationLab, wording) -> None:
    calls = set()
    lab.fault = lambda _when, what, _where: calls.add(what)
    started = await restore(lab, rename="copy-*")
    assert calls.isdisjoint({"put_index_settings", "close_index"})
    assert started.report.warnings == wording


async def test_confirmation_names_the_filter(lab: SimulationLab) -> None:
    with pytest.raises(UsageError, match=f"{ZONE}=gone"):
        await restore(lab, options=RestoreOptions(replace=True))


async def test_restore_is_refused_while_a_node_that_may_meet_the_filter_is_down(lab: SimulationLab, wording) -> None:
    lab.world.kill_node(next(name for name in lab.world.nodes if name != lab.world.elected))
    await lab.clock.sleep(30)
    with pytest.raises(RefusedError) as raised:
        await restore(lab, rename="copy-*")
    assert raised.value.explanation == wording
    assert [*lab.world.indices] == [ORPHAN, KEPT]


async def test_replaced_index_keeps_a_filter_that_an_absent_node_may_meet(lab: SimulationLab) -> None:
    lab.world.kill_node(next(name for name in lab.world.nodes if name != lab.world.elected))
    await lab.clock.sleep(30)
    await restore(lab, options=REPLACE)
    assert get_filters(lab) == {ORPHAN: "gone", KEPT: "zone-a"}


async def test_replicas_without_a_node_are_reported(lab: SimulationLab, wording) -> None:
    lab.world.put_index_setting(KEPT, "index.routing.allocation.require._name", lab.world.elected)
    await take_snapshot(lab, "pinned")
    assert (await restore(lab, "pinned", "copy-*", indices=KEPT)).report.warnings == wording


async def test_refusal_of_a_later_request_reports_what_has_started(lab: SimulationLab, wording) -> None:
    fail_call(lab, "begin_restore", EngineError("the index is being deleted", status=400), skip=1)
    with pytest.raises(RefusedError) as raised:
        await restore(lab, options=REPLACE)
    (safety_snapshot,) = lab.world.snapshots.keys() - {"saved"}
    assert raised.value.explanation.replace(safety_snapshot, "<safety-snapshot>") == wording
    assert not lab.world.indices[KEPT].closed


async def test_crash_between_requests_loses_no_filter(lab: SimulationLab) -> None:
    fail_call(lab, "begin_restore", Crash(), skip=1)
    with pytest.raises(Crash):
        await restore(lab, options=REPLACE)
    await lab.service.leases.release_stale_leases("test:")
    await lab.clock.sleep(600)
    await restore(lab, options=REPLACE)
    assert get_filters(lab) == {ORPHAN: None, KEPT: "zone-a"}
    assert await list_unassigned(lab) == []


async def test_failure_after_a_crash_names_the_filter_and_its_advice_works(lab: SimulationLab, wording) -> None:
    await forget_settings(lab)
    delete_indices(lab)
    fail_call(lab, "placements", Crash())
    with pytest.raises(Crash):
        await restore(lab)
    await lab.service.leases.release_stale_leases("test:")
    assert await fetch_advice(lab) == wording
    assert [entry.name for entry in (await restore(lab, indices=NO_INDICES)).report.missing] == [ORPHAN]
    lab.world.delete_index(ORPHAN)
    await restore(lab, indices=ORPHAN)
    assert await fetch_advice(lab) == ""


async def test_completing_an_interrupted_replacement_drops_the_filter(lab: SimulationLab) -> None:
    await forget_settings(lab)
    fail_call(lab, "placements", EngineError("no node could answer"), skip=1)  # the safety snapshot reads them first
    assert NO_INDICES in (await restore(lab, options=REPLACE)).report.commands[0]
    assert (await restore(lab, indices=NO_INDICES)).report.dropped_filters == DROPPED


async def test_index_that_is_restored_twice_stays_protected_from_its_policy(lab: SimulationLab) -> None:
    lab.world.surroundings.is_ilm_stopped = True  # as if its next poll had not come yet
    lab.world.surroundings.policies["short"] = {"delete": {"min_age": "20h", "actions": {"delete": {}}}}
    lab.world.indices[ORPHAN].settings[ILM_POLICY] = "short"
    await take_snapshot(lab, "managed")
    await forget_settings(lab, "managed")
    report = (await restore(lab, "managed", "copy", indices=ORPHAN)).report
    assert [entry.index for entry in report.suspended] == ["copy"]
    assert ILM_POLICY not in lab.world.indices["copy"].settings


async def test_account_that_may_not_close_the_index_is_told_the_filter(lab: SimulationLab, wording) -> None:
    await forget_settings(lab)
    delete_indices(lab)
    fail_call(lab, "close_index", EngineError("the account lacks the privilege", status=403))
    report = (await restore(lab)).report
    assert [(entry.name, entry.reason, entry.remedy) for entry in report.missing] == wording
    assert report.dropped_filters == ()


# Mounted indices


@pytest.fixture
async def mounted(lab: SimulationLab) -> SimulationLab:
    """Mount an index from "saved", and take the snapshot "later"."""
    lab.world.put_index_setting(ORPHAN, ZONE, None)
    lab.world.indices[KEPT].settings["index.store.snapshot.snapshot_name"] = "saved"
    await take_snapshot(lab, "later")
    return lab


async def test_mounted_index_is_backed_up_only_while_its_source_exists(mounted: SimulationLab, wording) -> None:
    request = mounted.make_upgrade_request(backup_check=True)
    assert (await mounted.service.check(request)).snapshots.missing == ()
    del mounted.world.snapshots["saved"]
    report = await mounted.service.check(request)
    (finding,) = (finding for finding in report.findings if finding.rule == "indices_backed_up")
    assert (finding.severity, finding.subject) == (Severity.BLOCK, KEPT)
    assert [
        finding.reason,
        finding.evidence,
        finding.remedy,
        describe_insufficient_snapshots(report.snapshots),
    ] == wording


async def test_restore_of_a_mounted_index_without_its_source_is_refused(mounted: SimulationLab, wording) -> None:
    await restore(mounted, "later", "copy-*")
    del mounted.world.snapshots["saved"]
    with pytest.raises(RefusedError) as raised:
        await restore(mounted, "later", options=REPLACE)
    assert raised.value.explanation == wording


async def test_unreadable_repository_does_not_prove_that_the_source_is_gone(mounted: SimulationLab) -> None:
    def fail_after_planning(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "names"):
            fail_call(mounted, "snapshots", EngineError("the repository is not accessible"))

    del mounted.world.snapshots["saved"]
    mounted.interceptor.read_fault = fail_after_planning
    assert (await restore(mounted, "later", "copy-*")).plan.indices[KEPT] == f"copy-{KEPT}"
