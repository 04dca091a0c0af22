"""Test that the unmodified SDK can take a snapshot of real nodes and then start an upgrade that requires one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcore.exceptions.exceptions import ServiceResponseException
from huaweicloudsdkcss.v1 import (
    CreateSnapshotReq,
    CreateSnapshotRequest,
    CssClient,
    DeleteSnapshotRequest,
    ListSnapshotsRequest,
    UpgradeCoreRequest,
    UpgradeDetailRequest,
    UpgradingTheKernelBody,
)

from shardlift.demo.stage import DemoOptions, Stage, staged
from shardlift.errors import EngineError
from shardlift.model import Strategy
from shardlift.server.app import create_app
from tests.support.api.running_server import until
from tests.support.api.served import served_here
from tests.support.engine.cluster import runner_of, say

pytestmark = pytest.mark.timeout(900)


def error_of(call: Callable[[], object]) -> str:
    with pytest.raises(ServiceResponseException) as caught:
        call()
    return caught.value.error_code


def snapshot_and_upgrade(css: CssClient, stage: Stage) -> Any:
    """Take a snapshot and start the upgrade through the SDK, and return the task."""
    cluster_id = stage.cluster.id
    body = UpgradingTheKernelBody(stage.target.id, "cross", indices_backup_check=True, agency="css_agency")
    upgrade = UpgradeCoreRequest(cluster_id, "all", body)
    assert error_of(lambda: css.upgrade_core(upgrade)) == "CSS.0083"
    made = css.create_snapshot(CreateSnapshotRequest(cluster_id, CreateSnapshotReq("before-upgrade", "by hand")))

    def listed() -> Any:
        return css.list_snapshots(ListSnapshotsRequest(cluster_id)).backups

    (taken,) = until(listed, lambda found: found[0].status != "BUILDING")
    assert (taken.id, taken.status, taken.failed_shards) == (made.backup.id, "COMPLETED", 0)
    css.upgrade_core(upgrade)
    task = css.upgrade_detail(UpgradeDetailRequest(cluster_id)).detail_list[0]
    assert task.status == "RUNNING"
    return task


async def test_a_snapshot_and_an_upgrade_that_needs_it() -> None:
    async with staged(DemoOptions(documents=3_000, strategy=Strategy.IN_PLACE), say) as stage:
        who, service = stage.credentials, stage.service
        folder = stage.settings.nodes_path / stage.cluster.id / "snapshots"
        engine = service.backend.engine(stage.cluster)
        with pytest.raises(EngineError, match=r"path\.repo"):
            await engine.add_repository("elsewhere", {"location": "/not/allowed"})
        async with served_here(create_app(service)) as url:
            credentials = BasicCredentials(who.ak, who.sk, who.project_id)
            css = CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()
            task = await asyncio.to_thread(snapshot_and_upgrade, css, stage)
            await runner_of(service).finish()
            done = await service.task(task.id)
            assert str(done.status) == "SUCCESS", done.fail_message
            (kept,) = await service.snapshots.list(await service.cluster(stage.cluster.id))
            assert (kept.seen.name, kept.seen.state, kept.description) == ("before-upgrade", "SUCCESS", "by hand")
            assert [path for path in folder.rglob("*") if path.is_file()]
            request = DeleteSnapshotRequest(stage.cluster.id, kept.id)
            await asyncio.to_thread(css.delete_snapshot, request)
            assert await service.snapshots.list(stage.cluster) == ()
        await engine.close()
        await service.delete_cluster(stage.cluster.id)
        assert not folder.parent.exists()
