"""End-to-end tests of snapshots, upgrades, retries, aborts and node moves with each unmodified client.

Error cases are in test_css_api.py, test_css_moves.py and test_css_snapshots.py, which need no server. The Terraform
provider is a plugin that is not always available, so these tests send its calls with the same order and signatures.
"""

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcore.exceptions.exceptions import ClientRequestException
from huaweicloudsdkcore.http.http_handler import HttpHandler
from huaweicloudsdkcss.v1 import (
    CreateAutoCreatePolicyRequest,
    CreateSnapshotReq,
    CreateSnapshotRequest,
    CssClient,
    DeleteSnapshotRequest,
    ListClustersDetailsRequest,
    ListImagesRequest,
    ListSnapshotsRequest,
    RestartClusterRequest,
    RetryUpgradeTaskRequest,
    SetRDSBackupCnfReq,
    ShowAutoCreatePolicyRequest,
    ShowClusterDetailRequest,
    StartAutoSettingRequest,
    StopSnapshotRequest,
    UpdateAzByInstanceTypeReq,
    UpdateAzByInstanceTypeRequest,
    UpdateInstanceRequest,
    UpdateSnapshotSettingReq,
    UpdateSnapshotSettingRequest,
    UpgradeCoreRequest,
    UpgradeDetailRequest,
    UpgradingTheKernelBody,
)
from huaweicloudsdkcss.v2 import CssClient as CssClient2
from huaweicloudsdkcss.v2 import RestartClusterReq, RollingRestartReq, RollingRestartRequest
from huaweicloudsdkcss.v2 import RestartClusterRequest as RestartClusterRequest2
from openstack import exceptions
from requests import Response

from shardlift.model import Cluster, TaskKind, TaskStatus
from tests.support.api.running_server import (
    NEW,
    SAME,
    RunningServer,
    check_cluster,
    check_details,
    connect_otc,
    poll_until,
    run_test_server,
)
from tests.support.api.terraform import TerraformClient

WAIT_S = 0.05
STABLE_FIELDS = ("id", "name", "ip", "azCode", "type")


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    with run_test_server() as running:
        yield running


# Huawei Cloud SDK


def assert_has_request_id(response: Response, **_: object) -> None:
    """Assert that the response has a request ID, even if it is an error."""
    assert re.fullmatch("[0-9a-f]{32}", response.headers["X-Request-Id"])


def make_sdk_client(server: RunningServer, kind: type = CssClient) -> Any:
    credentials = BasicCredentials(server.credentials.ak, server.credentials.sk, server.credentials.project_id)
    handler = HttpHandler().add_response_handler(assert_has_request_id)
    return kind.new_builder().with_credentials(credentials).with_endpoint(server.url).with_http_handler(handler).build()


@pytest.fixture
def css(server: RunningServer) -> CssClient:
    return make_sdk_client(server)


def parse_raw_body(response: Any) -> dict[str, Any]:
    """Return the JSON body exactly as the server sent it."""
    return json.loads(response.raw_content)


def assert_accepted(response: Any) -> None:
    assert (response.status_code, response.raw_content) == (200, b"")


def fetch_task_details(css: CssClient, cluster: Cluster, mode: str | None = None) -> list[dict[str, Any]]:
    request = UpgradeDetailRequest(cluster.id, action_mode=mode)
    return check_details(parse_raw_body(css.upgrade_detail(request)), moves=mode is not None)


def fetch_cluster_detail(css: CssClient, cluster: Cluster) -> dict[str, Any]:
    return check_cluster(parse_raw_body(css.show_cluster_detail(ShowClusterDetailRequest(cluster.id))))


def start_upgrade(css: CssClient, cluster: Cluster) -> dict[str, Any]:
    """Start an upgrade and return its task."""
    body = UpgradingTheKernelBody(NEW.id, "cross", indices_backup_check=True, agency="css_agency")
    assert_accepted(css.upgrade_core(UpgradeCoreRequest(cluster.id, "all", body)))
    task = fetch_task_details(css, cluster)[0]
    assert (task["status"], task["agencyName"], task["completedNodes"]) == ("RUNNING", "css_agency", "")
    return task


def take_snapshot(css: CssClient, cluster: Cluster) -> dict[str, Any]:
    """Take a snapshot of all indices and wait for it to complete."""
    created = css.create_snapshot(CreateSnapshotRequest(cluster.id, CreateSnapshotReq("before-upgrade")))
    assert (created.status_code, created.backup.name) == (201, "before-upgrade")
    read = lambda: parse_raw_body(css.list_snapshots(ListSnapshotsRequest(cluster.id)))["backups"][0]  # noqa: E731
    snapshot = poll_until(read, lambda current: current["status"] != "BUILDING")
    assert (snapshot["id"], snapshot["status"]) == (created.backup.id, "COMPLETED")
    return snapshot


def test_sdk_upgrade_succeeds_after_failure_and_retry(server: RunningServer, css: CssClient, wording) -> None:
    cluster = server.add_cluster("css-test")
    first, second, third = names = [f"css-test-ess-esn-{number}-1" for number in (2, 3, 1)]
    idle = fetch_cluster_detail(css, cluster)
    assert (idle["status"], idle["actions"], idle["actionProgress"], idle["failedReason"]) == ("200", [], {}, None)
    assert idle["datastore"] == {"type": "opensearch", "version": "2.19.4", "subVersion": "2.19.4_1.0.0_1124"}
    listed = parse_raw_body(css.list_clusters_details(ListClustersDetailsRequest(limit=1000)))["clusters"]
    assert idle in listed
    images = parse_raw_body(css.list_images(ListImagesRequest(cluster.id, "cross")))
    assert [image["id"] for image in images["imageInfoList"]] == [NEW.id]
    assert parse_raw_body(css.upgrade_detail(UpgradeDetailRequest(cluster.id))) == {"totalSize": 0, "detailList": []}
    take_snapshot(css, cluster)

    node = server.get_simulation(cluster).nodes[first]
    node.starts = False
    started = start_upgrade(css, cluster)
    assert (started["imageInfo"], started["totalNodes"].split(",")) == (images["imageInfoList"][0], names)
    failed = poll_until(lambda: fetch_task_details(css, cluster)[0], lambda task: task["status"] != "RUNNING")
    assert (failed["status"], failed["executeTimes"], bool(failed["failMessage"])) == ("FAILED", "1", True)
    states = [step["status"] for step in failed["currentNodeDetail"]]
    assert states == ["SUCCESS"] * 10 + ["FAILED", "WAITING", "WAITING"]
    assert re.sub(r"pid: \d+", "pid: <pid>", failed["currentNodeDetail"][10]["desc"]) == wording
    assert fetch_cluster_detail(css, cluster)["actions"] == []

    node.starts = True
    with server.block_call("host.start", first):
        for _ in range(2):  # the SDK repeats a request if it gets no response
            assert_accepted(css.retry_upgrade_task(RetryUpgradeTaskRequest(cluster.id, failed["id"])))
        step = lambda task: task["currentNodeDetail"][10]["status"]  # noqa: E731
        retried = poll_until(lambda: fetch_task_details(css, cluster)[0], lambda task: step(task) == "RUNNING")
        assert (retried["id"], retried["executeTimes"], retried["endTime"]) == (failed["id"], "2", "")
        assert retried["currentNodeName"] == retried["currentBatchNodes"] == first
        busy = fetch_cluster_detail(css, cluster)
        assert (busy["status"], busy["actions"]) == ("200", ["UPGRADING"])
        assert re.fullmatch(r"[0-9]{1,2}%", busy["actionProgress"]["UPGRADING"])
        by_name = {node["name"]: node["status"] for node in busy["instances"]}
        assert by_name == {first: "303", second: "200", third: "200"}

    done = poll_until_task_ends(server, css, cluster)
    # Terraform expects the cluster to be idle immediately after SUCCESS.
    after = fetch_cluster_detail(css, cluster)
    assert (done["status"], done["completedNodes"].split(",")) == ("SUCCESS", names)
    assert (done["currentNodeName"], done["currentBatchNodes"], done["executeTimes"]) == ("", "", "2")
    assert (after["actions"], after["actionProgress"]) == ([], {})
    assert after["datastore"] == {"type": "opensearch", "version": "3.4.0", "subVersion": "3.4.0_1.0.0_1124"}
    assert [[node[key] for key in STABLE_FIELDS] for node in after["instances"]] == [
        [node[key] for key in STABLE_FIELDS] for node in idle["instances"]
    ]
    with pytest.raises(ClientRequestException) as caught:
        css.retry_upgrade_task(RetryUpgradeTaskRequest(cluster.id, failed["id"]))
    assert (caught.value.status_code, caught.value.error_code) == (400, "CSS.5090")


def poll_until_task_ends(server: RunningServer, css: CssClient, cluster: Cluster) -> dict[str, Any]:
    """Poll after each change until the task ends, and return it. Assert that progress never goes backward."""
    completed: list[str] = []
    started: dict[tuple[str, int], str] = {}
    revision = 0
    while True:
        task = fetch_task_details(css, cluster)[0]
        now = [name for name in task["completedNodes"].split(",") if name]
        assert now[: len(completed)] == completed, "completedNodes only grows"
        completed = now
        for step in task["currentNodeDetail"]:
            if task["currentNodeName"] and step["beginTime"]:
                first = started.setdefault((task["currentNodeName"], step["order"]), step["beginTime"])
                assert first == step["beginTime"], "beginTime never changes"
        if task["status"] != "RUNNING":
            assert len({name for name, _ in started}) > 1, "polling missed the upgrade"
            return task
        revision = server.run_coroutine(server.service.wait_for_task_change(task["id"], revision, 100)).revision


@pytest.mark.slow
def test_sdk_abort_migrate_replace_and_restart(server: RunningServer, css: CssClient) -> None:
    cluster = server.add_cluster()
    snapshot = take_snapshot(css, cluster)
    with server.block_call("host.backup", f"{cluster.name}-ess-esn-2-1"):
        task = start_upgrade(css, cluster)
        for _ in range(2):
            assert_accepted(css.retry_upgrade_task(RetryUpgradeTaskRequest(cluster.id, task["id"], "abort")))
    ended = poll_until(lambda: fetch_task_details(css, cluster)[0], lambda current: current["status"] != "RUNNING")
    assert ended["status"] in ("FAILED", "PARTIAL_FAILED")
    css.delete_snapshot(DeleteSnapshotRequest(cluster.id, snapshot["id"]))

    cluster = server.add_cluster()
    node = cluster.nodes[1]
    before = fetch_cluster_detail(css, cluster)["instances"]
    assert_accepted(css.update_instance(UpdateInstanceRequest(cluster.id, node.id, "true", "css_agency")))
    poll_until(lambda: fetch_cluster_detail(css, cluster)["actions"], lambda actions: not actions)
    (task,) = server.list_tasks(cluster)
    assert (task.kind, task.status, task.total) == (TaskKind.REPLACING, TaskStatus.SUCCESS, (node.name,))
    assert fetch_cluster_detail(css, cluster)["instances"] == before

    second = make_sdk_client(server, CssClient2)
    zones = UpdateAzByInstanceTypeReq("zone-a", "zone-c", "az_migrate", "css_agency", indices_backup_check=False)
    for action, send in (
        (
            "AZ_MIGRATION",
            lambda: css.update_az_by_instance_type(UpdateAzByInstanceTypeRequest(cluster.id, "ess", zones)),
        ),
        ("REBOOTING", lambda: css.restart_cluster(RestartClusterRequest(cluster.id))),
        (
            "REBOOTING",
            lambda: second.restart_cluster(RestartClusterRequest2(cluster.id, RestartClusterReq("role", "all"))),
        ),
        (
            "REBOOTING",
            lambda: second.rolling_restart(RollingRestartRequest(cluster.id, RollingRestartReq("role", "ess"))),
        ),
    ):
        with server.block_call("host.stop", f"{cluster.name}-ess-esn-2-1"):
            poll_until(lambda send=send: try_start_task(send), bool)
            assert fetch_cluster_detail(css, cluster)["actions"] == [action]
            server.request_abort(cluster)
        poll_until(lambda: fetch_cluster_detail(css, cluster)["actions"], lambda actions: not actions)
    (moved,) = fetch_task_details(css, cluster, "AZ_MIGRATION")
    assert set(json.loads(moved["finalAzInfoMap"])) == {"zone-c"}


def try_start_task(send: Any) -> bool:
    """Start a task. Return False if the engine is still moving shards after an abort."""
    try:
        assert_accepted(send())
    except ClientRequestException as error:
        if error.status_code != 412:
            raise
        return False
    return True


def test_sdk_sets_automatic_snapshot_policy(server: RunningServer, css: CssClient) -> None:
    cluster = server.add_cluster()

    def fetch_policy() -> dict[str, Any]:
        return parse_raw_body(css.show_auto_create_policy(ShowAutoCreatePolicyRequest(cluster.id)))

    css.start_auto_setting(StartAutoSettingRequest(cluster.id))
    assert css.show_cluster_detail(ShowClusterDetailRequest(cluster.id)).backup_available
    wanted = {"prefix": "nightly", "period": "02:00 GMT+08:00", "keepday": 3, "frequency": "SUN", "indices": "books"}
    request = SetRDSBackupCnfReq(enable="true", **wanted)
    css.create_auto_create_policy(CreateAutoCreatePolicyRequest(cluster.id, request))
    setting = UpdateSnapshotSettingReq(bucket="b", agency="a", base_path="p", max_snapshot_bytes_per_seconds="100MB")
    css.update_snapshot_setting(UpdateSnapshotSettingRequest(cluster.id, setting))
    places = {"bucket": "b", "agency": "a", "basePath": "p", "maxSnapshotBytesPerSeconds": "100MB"}
    assert (wanted | places | {"enable": "true"}).items() <= fetch_policy().items()
    css.stop_snapshot(StopSnapshotRequest(cluster.id))
    assert fetch_policy()["enable"] == "false"


# otcextensions, with an explicit token and endpoint


@pytest.mark.slow
def test_otcextensions_upgrade_retry_abort_replace_and_restart(server: RunningServer, wording) -> None:
    css, cluster = connect_otc(server).css, server.add_cluster("css-found")
    server.add_cluster("css-hidden", who=server.other)
    assert css.find_cluster("css-found").id == css.find_cluster(cluster.id).id == cluster.id
    assert css.find_cluster("css-hidden") is None
    with pytest.raises(exceptions.NotFoundException):
        css.find_cluster("css-hidden", ignore_missing=False)
    every = [entry.id for entry in css.clusters(limit=1000)]
    assert [entry.id for start in range(1, len(every) + 2) for entry in css.clusters(start=start, limit=1)] == every
    seen = css.get_cluster(cluster.id)
    assert (seen.status, seen.actions, seen.datastore.version) == ("AVAILABLE", [], "2.19.4")
    assert seen.endpoints == [f"{node.address}:9200" for node in cluster.nodes]
    assert [image.id for image in css.get_cluster_version_upgrades(cluster.id, "same").image_info_list] == [SAME.id]

    css.set_snapshot_configuration(cluster.id, auto_configure=True)
    created = css.create_snapshot(cluster.id, name="before-upgrade", description="by hand")
    snapshot = poll_until(
        lambda: css.find_snapshot(cluster.id, "before-upgrade"), lambda current: current.status != "BUILDING"
    )
    assert (snapshot.id, snapshot.status, snapshot.description) == (created.id, "COMPLETED", "by hand")

    def wait_for_latest_task() -> Any:
        read = lambda: next(css.get_cluster_upgrade_status(cluster.id, start=1, limit=1))  # noqa: E731
        return poll_until(read, lambda task: task.status != "RUNNING")

    node = server.get_simulation(cluster).nodes[f"{cluster.name}-ess-esn-2-1"]
    node.starts = False
    css.update_cluster_kernel(cluster.id, SAME.id, "same", True, "css_agency")
    failed = wait_for_latest_task()
    assert (failed.status, failed.execute_times) == ("FAILED", "1")
    assert failed.fail_message == wording
    node.starts = True
    css.retry_cluster_upgrade_job(cluster.id, failed.id)
    assert css.wait_for_cluster(cluster.id, timeout=60, wait=WAIT_S)
    done = wait_for_latest_task()
    assert (done.id, done.status, done.execute_times) == (failed.id, "SUCCESS", "2")
    assert [step.order for step in done.current_node_detail] == list(range(13))
    with server.block_call("host.backup", node.name):
        css.update_cluster_kernel(cluster.id, NEW.id, "cross", True, "css_agency")
        css.retry_cluster_upgrade_job(cluster.id, next(css.get_cluster_upgrade_status(cluster.id)).id, "abort")
    assert wait_for_latest_task().status in ("FAILED", "PARTIAL_FAILED")
    css.delete_snapshot(cluster.id, snapshot.id, ignore_missing=False)
    assert {left.name.partition("-")[0] for left in css.snapshots(cluster.id)} == {"before"}, "those of the upgrades"

    other = server.add_cluster()
    css.replace_cluster_node(other.id, other.nodes[0].id)  # without an agency or a body
    assert css.wait_for_cluster(other.id, timeout=60, wait=WAIT_S)
    css.restart_cluster(other.id)  # v1.0, without a body
    server.abort_and_wait(other)
    kinds = [(task.kind, task.status is TaskStatus.SUCCESS) for task in server.list_tasks(other)]
    assert kinds == [(TaskKind.REBOOTING, False), (TaskKind.REPLACING, True)]


# Terraform provider

UPGRADE, MOVE = "/inst-type/all/image/upgrade", "/inst-type/ess/azmigrate"
UPGRADE_BODY = {"agency": "css_agency", "cluster_load_check": False, "indices_backup_check": True}
MIGRATE_BODY = {
    "agency": "css_agency",
    "indices_backup_check": False,
    "migrate_type": "az_migrate",
    "source_az": "zone-a",
}


@pytest.fixture
def terraform(server: RunningServer) -> TerraformClient:
    return TerraformClient(server.url, server.credentials)


@pytest.mark.slow
def test_terraform_upgrades_and_changes_zones(server: RunningServer, terraform: TerraformClient) -> None:
    cluster = server.add_cluster()
    assert terraform.list_images(cluster) == [SAME.id]
    terraform.take_snapshot(cluster, "before-upgrade")
    terraform.calls.clear()
    task = terraform.start_task(cluster, UPGRADE, {**UPGRADE_BODY, "target_image_id": SAME.id, "upgrade_type": "same"})
    base = f"/clusters/{cluster.id}"
    assert terraform.calls == [f"GET {base} 200", f"POST {base}{UPGRADE} 200", f"GET {base}/upgrade/detail 200"]
    assert terraform.wait_for_task(cluster, task["id"]) == "SUCCESS"
    # The provider sends its next request within 10 ms after it reads SUCCESS.
    query = "?action_mode=AZ_MIGRATION"
    response = terraform.call("POST", terraform.get_cluster_path(cluster, MOVE), MIGRATE_BODY | {"target_az": "zone-b"})
    assert (response.status_code, response.content) == (200, b"")
    (move,) = terraform.fetch_upgrade_details(cluster, query)
    assert move["status"] == "RUNNING"
    server.abort_and_wait(cluster)
    # A second `terraform plan` reads the same state, even though another task has run since.
    assert terraform.list_images(cluster) == []
    assert terraform.fetch_task(cluster, task["id"])["status"] == "SUCCESS"
    assert terraform.fetch_task(cluster, move["id"], query)["status"] == "FAILED"


@pytest.mark.slow
def test_terraform_retries_aborts_replaces_and_restarts(server: RunningServer, terraform: TerraformClient) -> None:
    cluster = server.add_cluster()
    node = server.get_simulation(cluster).nodes[f"{cluster.name}-ess-esn-2-1"]
    node.starts = False
    request = {**UPGRADE_BODY, "indices_backup_check": False, "target_image_id": SAME.id, "upgrade_type": "same"}
    task = terraform.start_task(cluster, UPGRADE, request)
    assert terraform.wait_for_task(cluster, task["id"]) == "FAILED"
    node.starts = True
    with server.block_call("host.start", node.name):
        # Retry without a body, then abort the running task, as the provider does after its timeout.
        assert (
            terraform.call("PUT", terraform.get_cluster_path(cluster, f"/upgrade/{task['id']}/retry")).status_code
            == 200
        )
        assert terraform.fetch_task(cluster, task["id"])["executeTimes"] == "2"
        for _ in range(2):
            response = terraform.abort_task(cluster, task["id"])
            assert (response.status_code, response.content) == (200, b"")
        assert terraform.fetch_task(cluster, task["id"])["status"] == "RUNNING"
    assert terraform.wait_for_task(cluster, task["id"]) == "PARTIAL_FAILED"

    other = server.add_cluster()
    path = terraform.get_cluster_path(
        other, f"/instance/{other.nodes[2].id}/replace?agency=css_agency&migrateData=true"
    )
    assert terraform.call("PUT", path).status_code == 200
    terraform.wait_until_idle(other)
    (task,) = server.list_tasks(other)
    assert (task.kind, task.status, task.total) == (TaskKind.REPLACING, TaskStatus.SUCCESS, (other.nodes[2].name,))
    path = f"/v2.0/{server.credentials.project_id}/clusters/{other.id}/restart"
    assert terraform.call("POST", path, {"type": "role", "value": "all"}).status_code == 200
    server.abort_and_wait(other)
    assert server.list_tasks(other)[0].kind is TaskKind.REBOOTING


@pytest.mark.slow
def test_terraform_imports_cluster_and_sets_backup_strategy(server: RunningServer, terraform: TerraformClient) -> None:
    """Send the calls that `huaweicloud_css_cluster` makes to import, refresh and change `backup_strategy`."""
    cluster = server.add_cluster()
    assert terraform.refresh_cluster(cluster)["enable"] == "false"
    base = f"GET /clusters/{cluster.id}"
    rest = ("/vpcepservice/connections 400", "/index_snapshot/policy 200")
    assert terraform.calls == [f"{base} 200", *(base + suffix for suffix in rest)]
    path = terraform.get_cluster_path(cluster, "/index_snapshot")
    setting = {"bucket": "backups", "basePath": "css/books", "agency": "css_agency"}
    wanted = {"prefix": "nightly", "period": "02:00 GMT+08:00", "keepday": 14, "enable": "true"}
    for rest, body in (("/setting", setting), ("/auto_setting", None), ("/policy", wanted)):
        response = terraform.call("POST", path + rest, body)
        assert (response.status_code, response.content) == (200, b"")
    assert (setting | wanted).items() <= terraform.refresh_cluster(cluster).items()
    off = {"prefix": "snapshot", "period": "00:00 GMT+08:00", "keepday": 7, "enable": "false"}
    assert terraform.call("POST", path + "/policy", off).status_code == 200
    assert terraform.refresh_cluster(cluster)["enable"] == "false"
