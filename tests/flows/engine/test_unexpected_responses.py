"""Tests that an unexpected response from one cluster does not stop the work on other clusters."""

import pytest
from structlog.testing import capture_logs

from shardlift.model import SnapshotSettings
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

OLD, BETWEEN, NEW = (make_sim_image(version) for version in ("1.3.20", "2.19.4", "3.4.0"))
pytestmark = pytest.mark.lab(images=(OLD, BETWEEN, NEW), runs=OLD)


def raise_unexpected_error(*_: object, **__: object) -> None:
    raise AttributeError("'list' object has no attribute 'items'")


@pytest.mark.slow
async def test_upgrade_path_retries_after_unexpected_error(lab: SimulationLab) -> None:
    service, backend = lab.service, lab.service.backend
    await service.upgrades.start(UpgradeRequest(lab.cluster.id, NEW.id), kind=UpgradeKind.PATH)
    await lab.run_tasks()
    original = backend.get_target_image
    backend.get_target_image = raise_unexpected_error  # type: ignore[assignment]
    await lab.advance_jobs()
    backend.get_target_image = original  # type: ignore[method-assign]
    waiting = await service.upgrade_paths.load_latest(lab.cluster)
    assert "unexpected AttributeError" in str(waiting.waiting_for)
    await lab.clock.sleep(60)
    await lab.advance_jobs()
    waiting = await service.upgrade_paths.load_latest(lab.cluster)
    assert (waiting.begun, waiting.waits.rules) == (1, ("index_compatible",)), "the check was retried"


async def test_overdue_snapshot_is_logged_once(lab: SimulationLab, wording) -> None:
    settings = SnapshotSettings(enabled=True, automatic=True, prefix="nightly", period="02:00 GMT+08:00", keep_days=3)
    await lab.service.snapshots.configure(lab.cluster, settings)
    await lab.clock.sleep(2 * 86400)
    lab.service.backend.open_engine = raise_unexpected_error  # type: ignore[assignment, method-assign]
    with capture_logs() as logs:
        await lab.service.snapshots.take_due_snapshots()
        await lab.service.snapshots.take_due_snapshots()
    assert [(entry["log_level"], entry["cluster"]) for entry in logs] == [("warning", lab.cluster.id)]
    assert logs[0]["event"] == wording


async def test_scan_for_interrupted_rebuilds_logs_unexpected_error(lab: SimulationLab, wording) -> None:
    lab.service.backend.open_engine = raise_unexpected_error  # type: ignore[assignment, method-assign]
    with capture_logs() as logs:
        await lab.service.reindexing.resume_orphaned_rebuilds()
    assert [(entry["log_level"], entry["cluster"]) for entry in logs] == [("error", lab.cluster.id)]
    assert logs[0]["event"] == wording
