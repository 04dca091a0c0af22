"""Test that the unmodified SDK can take a snapshot of real nodes and then start an upgrade that requires one."""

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

from shardlift.demo.environment import DemoEnvironment, DemoOptions, open_demo_environment
from shardlift.errors import EngineError
from shardlift.model import Strategy
from shardlift.server.app import create_app
from tests.support.api.running_server import poll_until
from tests.support.api.uvicorn_server import serve_in_event_loop
from tests.support.engine.cluster import log_progress, make_task_runner

pytestmark = pytest.mark.timeout(900)


def capture_error_code(call: Callable[[], object]) -> str:
    with pytest.raises(ServiceResponseException) as caught:
        call()
    return caught.value.error_code


def snapshot_and_upgrade(css: CssClient, environment: DemoEnvironment) -> Any:
    """Take a snapshot and start the upgrade through the SDK, and return the task."""
    cluster_id = environment.cluster.id
    body = UpgradingTheKernelBody(environment.target.id, "cross", indices_backup_check=True, agency="css_agency")
    upgrade = UpgradeCoreRequest(cluster_id, "all", body)
    assert capture_error_code(lambda: css.upgrade_core(upgrade)) == "CSS.0083"
    response = css.create_snapshot(CreateSnapshotRequest(cluster_id, CreateSnapshotReq("before-upgrade", "by hand")))

    def list_snapshots() -> Any:
        return css.list_snapshots(ListSnapshotsRequest(cluster_id)).backups

    (snapshot,) = poll_until(list_snapshots, lambda snapshots: snapshots[0].status != "BUILDING")
    assert (snapshot.id, snapshot.status, snapshot.failed_shards) == (response.backup.id, "COMPLETED", 0)
    css.upgrade_core(upgrade)
    task = css.upgrade_detail(UpgradeDetailRequest(cluster_id)).detail_list[0]
    assert task.status == "RUNNING"
    return task


async def test_sdk_snapshot_satisfies_upgrade_backup_check() -> None:
    async with open_demo_environment(
        DemoOptions(documents=3_000, strategy=Strategy.IN_PLACE), log_progress
    ) as environment:
        keys, service = environment.credentials, environment.service
        directory = environment.settings.nodes_path / environment.cluster.id / "snapshots"
        engine = service.backend.open_engine(environment.cluster)
        with pytest.raises(EngineError, match=r"path\.repo"):
            await engine.add_repository("elsewhere", {"location": "/not/allowed"})
        async with serve_in_event_loop(create_app(service)) as url:
            credentials = BasicCredentials(keys.ak, keys.sk, keys.project_id)
            css = CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()
            task = await asyncio.to_thread(snapshot_and_upgrade, css, environment)
            await make_task_runner(service).finish_pending_work()
            done = await service.load_task(task.id)
            assert str(done.status) == "SUCCESS", done.fail_message
            own, snapshot = await service.snapshots.list(await service.load_cluster(environment.cluster.id))
            assert (snapshot.observed.name, snapshot.observed.state, snapshot.description) == (
                "before-upgrade",
                "SUCCESS",
                "by hand",
            )
            assert [path for path in directory.rglob("*") if path.is_file()]
            request = DeleteSnapshotRequest(environment.cluster.id, snapshot.id)
            await asyncio.to_thread(css.delete_snapshot, request)
            assert [entry.id for entry in await service.snapshots.list(environment.cluster)] == [own.id]
        await engine.close()
        await service.delete_cluster(environment.cluster.id)
        assert not directory.parent.exists()
