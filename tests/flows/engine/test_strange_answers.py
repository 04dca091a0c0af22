"""Tests that an unexpected response from one cluster does not stop the work on other clusters."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from shardlift.model import SnapshotSettings
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.simulator.build import sim_image
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True

OLD, BETWEEN, NEW = (sim_image(version) for version in ("1.3.20", "2.19.4", "3.4.0"))
pytestmark = pytest.mark.lab(images=(OLD, BETWEEN, NEW), runs=OLD)


def strange(*_: object, **__: object) -> None:
    raise AttributeError("'list' object has no attribute 'items'")


async def test_the_next_hop_waits(lab: Lab) -> None:
    service, backend = lab.service, lab.service.backend
    await service.upgrades.start(UpgradeRequest(lab.cluster.id, NEW.id), kind=UpgradeKind.PATH)
    await lab.drive()
    known = backend.target
    backend.target = strange  # type: ignore[assignment]
    await lab.advance()
    backend.target = known  # type: ignore[method-assign]
    waiting = await service.upgrade_paths.newest(lab.cluster)
    assert "unexpected AttributeError" in str(waiting.waiting_for)
    await lab.clock.sleep(60)
    await lab.advance()
    waiting = await service.upgrade_paths.newest(lab.cluster)
    assert (waiting.begun, waiting.waits.rules) == (1, ("index_compatible",)), "it was tried again"


async def test_a_snapshot_is_late_and_said_once(lab: Lab) -> None:
    settings = SnapshotSettings(enabled=True, automatic=True, prefix="nightly", period="02:00 GMT+08:00", keep_days=3)
    await lab.service.snapshots.configure(lab.cluster, settings)
    await lab.clock.sleep(2 * 86400)
    lab.fault = strange
    with capture_logs() as logs:
        await lab.service.snapshots.take_due()
        await lab.service.snapshots.take_due()
    assert [one["event"] for one in logs] == ["automatic snapshot is late"]


async def test_interrupted_indices_are_looked_for_later(lab: Lab) -> None:
    lab.service.backend.engine = strange  # type: ignore[assignment, method-assign]
    with capture_logs() as logs:
        await lab.service.rebuilder.scan()
    assert [one["event"] for one in logs] == ["could not check for rebuilt indices"]
