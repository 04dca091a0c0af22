"""End-to-end tests of the emulator, running in a thread with unmodified clients and injected faults."""

import json
import os
import signal
import stat
import subprocess
import sys
import threading
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcore.exceptions.exceptions import ClientRequestException, ServerResponseException
from huaweicloudsdkcss.v1 import (
    CreateSnapshotReq,
    CreateSnapshotRequest,
    CssClient,
    ListSnapshotsRequest,
    RestoreSnapshotReq,
    RestoreSnapshotRequest,
    UpgradeDetailRequest,
)

from shardlift.cli.main import run
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.emulator.testing import Emulator, emulator
from shardlift.errors import ShardliftError, UsageError
from tests.support.api.running_server import poll_until


def make_sdk_client(css) -> CssClient:
    credentials = BasicCredentials(css.ak, css.sk, css.project_id)
    return CssClient.new_builder().with_credentials(credentials).with_endpoint(css.url).build()


def start_upgrade(css, **more: object) -> str:
    return css.call("POST", f"/api/v1/clusters/{css.cluster_id}/upgrade", {"image": "opensearch:3.4.0", **more})[
        "task_id"
    ]


def get_failed_step(task: dict) -> tuple[str, int, str]:
    return next((step["node"], step["order"], step["desc"]) for step in task["steps"] if step["status"] == "FAILED")


@pytest.fixture(scope="module")
def css():
    """Start an emulator that all tests in this module share. Tests that run an upgrade must reset it."""
    with emulator(speed=2000) as running:
        yield running


@pytest.fixture
def own(css):
    yield css
    css.reset()


@pytest.mark.slow
def test_upgrade_triggers_injected_node_and_step_faults(own, wording):
    css, named = own, "emulated-ess-esn-{}-1".format
    css.add_fault("dies", node="1")
    with pytest.raises(UsageError) as raised:
        css.add_fault("dies", node="1")
    assert raised.value.message == wording
    css.add_fault("slow", node="2", factor=4)
    for order in (0, 9, 12):  # the first two are no-ops in this upgrade
        css.add_fault("step", node="2", order=order)
    css.add_fault("step", node="2", order=10, times=2, message="the disk smells of smoke")
    broken = css.add_fault("no-start", node=named(3))
    task_id = start_upgrade(css, strategy="in_place")
    failures = {named(2): [], named(3): []}
    while (task := css.wait_task(task_id))["status"] == "FAILED":
        node, order, message = get_failed_step(task)
        failures[node].append(order)
        if node == named(3):
            assert "Nonsense" in str(task["steps"]), "the step includes the tail of the engine log"
            css.call("DELETE", f"/api/v1/faults/{broken}?cluster={css.cluster_id}")
        else:
            assert ("the disk smells of smoke" in message) == (order == 10)
        css.call("POST", f"/api/v1/tasks/{task_id}/retry")
    assert task["status"] == "SUCCESS"
    assert failures == {named(2): [0, 9, 10, 10, 12], named(3): [10]}
    assert "step" not in {fault["kind"] for fault in css.faults()}
    assert task["steps"][0]["node"] == named(1), "the dead node comes first"
    assert task["steps"][0]["desc"] == wording
    boots = {step["node"]: step["evidence"]["boot_s"] for step in task["steps"] if step["order"] == 10}
    assert boots[named(2)] >= 32, "4 x 8 s of simulated time"


def test_emulator_supports_zone_migration(css):
    path = f"/api/v1/clusters/{css.cluster_id}/migrate/checks"
    assert css.call("POST", path, {"source": "zone-a", "target": "zone-b"})["plan"]


def test_check_fails_until_disk_full_fault_is_cleared(css):
    path, request = f"/api/v1/clusters/{css.cluster_id}/checks", {"image": "opensearch:3.4.0"}
    assert css.call("POST", path, request)["plan"]
    css.add_fault("disk-full", node="2")
    report = css.call("POST", path, request)
    assert report["plan"] is None
    assert any("disk" in finding["rule"] for finding in report["findings"])
    css.clear_faults()
    report, end_s = css.call("POST", path, request), time.monotonic() + 30
    # Shard copies that started to leave the full node are still relocating for a moment, at any simulation speed.
    while report["plan"] is None and time.monotonic() < end_s:
        assert {finding["rule"] for finding in report["findings"] if finding["severity"] == "block"} == {
            "cluster_healthy"
        }
        report = css.call("POST", path, request)
    assert report["plan"]


def test_api_fault_expires_after_given_number_of_calls(css):
    client, request = make_sdk_client(css), UpgradeDetailRequest(css.cluster_id)
    css.add_fault("call", call="upgrade_detail", status=503, times=2)
    for _ in range(2):
        with pytest.raises(ServerResponseException) as error:
            client.upgrade_detail(request)
        assert (error.value.status_code, error.value.error_code) == (503, "CSS.0005")
        assert error.value.request_id
    assert client.upgrade_detail(request).detail_list == []


def test_request_takes_effect_although_response_is_lost(css):
    css.add_fault("call", call="create_snapshot", lost=True)
    request = CreateSnapshotRequest(css.cluster_id, CreateSnapshotReq("before-upgrade"))
    with pytest.raises(ServerResponseException) as error:
        make_sdk_client(css).create_snapshot(request)
    assert error.value.status_code == 500
    listed = css.call("GET", f"/api/v1/clusters/{css.cluster_id}/snapshots")
    assert [snapshot["name"] for snapshot in listed["snapshots"]] == ["before-upgrade"]


def test_unauthenticated_request_does_not_trigger_fault(css):
    css.add_fault("call", call="show_cluster")
    request = urllib.request.Request(
        f"{css.url}/v1.0/{css.project_id}/clusters/{css.cluster_id}", headers={"X-Auth-Token": "wrong"}
    )
    with pytest.raises(urllib.error.HTTPError) as error:
        urllib.request.urlopen(request)
    assert error.value.code == 401
    assert len(css.faults()) == 1
    css.clear_faults()


@pytest.mark.slow
def test_invalid_fault_is_rejected_with_field_name(css):
    for request, field in (
        ({"kind": "explodes"}, "kind"),
        ({"kind": "step"}, "order"),
        ({"kind": "step", "order": 13}, "order"),
        ({"kind": "step", "order": 1, "factor": 2}, "factor"),
        ({"kind": "step", "order": 1, "node": "4"}, "node"),
        ({"kind": "step", "order": 1, "times": 0}, "times"),
        ({"kind": "step", "order": 1, "message": "a\nb"}, "message"),
        ({"kind": "call", "call": "nothing"}, "call"),
        ({"kind": "call", "call": "show_cluster", "status": 200}, "status"),
        ({"kind": "call", "call": "show_cluster", "cut": True, "status": 500}, "status"),
        ({"kind": "call", "call": "show_cluster", "body": {}, "code": "CSS.1"}, "code"),
        ({"kind": "call", "call": "show_cluster", "body": "x" * 20_000}, "body"),
        ({"kind": "call", "call": "show_cluster", "delay_s": 0}, "delay_s"),
        ({"kind": "slow", "node": "1"}, "factor"),
        ({"kind": "slow", "node": "1", "factor": 1}, "factor"),
        ({"kind": "dies"}, "node"),
        ({"kind": "dies", "node": "1", "more": 1}, "more"),
    ):
        with pytest.raises(UsageError, match="returned 400") as error:
            css.add_fault(**request)
        assert error.value.field == field, request
    assert css.faults() == []


def test_listing_faults_of_unknown_cluster_returns_404(css):
    with pytest.raises(UsageError, match="returned 404"):
        css.faults("nobody")


def test_second_emulator_is_isolated_and_cleans_up(css, tmp_path, monkeypatch):
    monkeypatch.setattr("shardlift.emulator.state_dirs._SHM_DIR", tmp_path / "not-there")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    before = threading.active_count()
    with emulator(nodes=4) as running:
        assert list(tmp_path.iterdir())
        url = running.url
        assert len(running.call("GET", f"/api/v1/clusters/{running.cluster_id}")["nodes"]) == 4
        with pytest.raises(UsageError, match="returned 404"):
            css.call("GET", f"/api/v1/clusters/{running.cluster_id}")
    assert list(tmp_path.iterdir()) == []
    assert threading.active_count() <= before
    with pytest.raises(OSError, match="refused"):
        urllib.request.urlopen(url)


def test_invalid_emulator_options_raise_immediately(wording):
    with pytest.raises(UsageError, match="speed"), emulator(speed=0):
        pass
    with pytest.raises(ShardliftError) as raised, emulator(image="opensearch:9.9.9"):
        pass
    assert "opensearch:9.9.9" in raised.value.message
    assert raised.value.message == wording


@pytest.mark.slow
@pytest.mark.long
def test_emulate_command_serves_cluster_and_cleans_up(tmp_path, monkeypatch, capsys):
    """Follow a user's workflow: run commands with the printed environment variables, then press Ctrl-C."""
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-m", "shardlift", "emulate", "--json", "--roles", "data=3,master=3", "--speed", "2000"]
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as process:
        try:
            document = json.JSONDecoder().decode(read_document(process.stdout))
            state_dir = Path(document["environment"]["SHARDLIFT_HOME"])
            assert stat.S_IMODE(state_dir.stat().st_mode) == 0o700
            assert document["environment"]["CSS_URL"] == document["url"]
            for name, value in document["environment"].items():
                monkeypatch.setenv(name, value)
            assert run(["fault", "add", "emulated", "step", "--node", "3", "--order", "0"]) == 0
            assert run(["fault", "clear", "emulated", "--all"]) == 0
            assert "emulated-ess-esn-3-1" in capsys.readouterr().out
            assert run(["fault", "add", "emulated", "call", "--call", "show_cluster", "--body", "down"]) == 0
            css = Emulator(**{name: value for name, value in document.items() if name not in {"home", "environment"}})
            assert [fault["body"] for fault in css.faults()] == ["down"]
            css.reset()
            shown = css.call("GET", f"/v1.0/{css.project_id}/clusters/{css.cluster_id}")
            assert shown["instances"][-1]["name"] == "emulated-ess-master-esn-3-1"
            assert run(["fault", "clear", "emulated"]) == 2
            assert run(["fault", "clear", "emulated", "nothing"]) == 4
        finally:
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 0
    assert not state_dir.exists()


@pytest.mark.slow
@pytest.mark.long
def test_sigterm_during_startup_removes_state_directory():
    command = [sys.executable, "-m", "shardlift", "emulate"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            while (
                not (state_dirs := list_open_state_dirs(process.pid)) or not (state_dirs[0] / "shardlift.db").exists()
            ):
                assert process.poll() is None
                time.sleep(0.01)
        finally:
            process.terminate()
        process.wait(60)
    assert not state_dirs[0].exists()


def list_open_state_dirs(pid: int) -> list[Path]:
    """Return the temporary state directories that a process has open."""
    links = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed by the process in the meantime
            links.append(descriptor.readlink())
    return [link for link in links if link.name.startswith("shardlift-emulated-")]


def test_state_directories_of_killed_emulators_are_removed(tmp_path: Path):
    with create_temp_state_dir(tmp_path) as used:
        killed, fresh = tmp_path / "shardlift-emulated-killed", tmp_path / "shardlift-emulated-fresh"
        older = tmp_path / "shardlift-emulate-1"  # may be in use by an older version, which takes no lock
        for directory in (killed, fresh, older):
            directory.mkdir()
        for directory in (killed, used, older):
            os.utime(directory, (0, 0))
        with create_temp_state_dir(tmp_path) as new:
            assert {*tmp_path.iterdir()} == {used, fresh, older, new}
    assert {*tmp_path.iterdir()} == {fresh, older}


def read_document(lines) -> str:
    """Read one JSON document from a stream without waiting for the stream to close."""
    text = ""
    for line in lines:
        text += line
        if line == "}\n":
            return text
    raise AssertionError(f"no document: {text}")


@pytest.mark.slow
def test_sdk_restores_snapshot_with_renamed_indices(css, wording) -> None:
    css.reset()
    client, cluster = make_sdk_client(css), css.cluster_id
    snapshot = client.create_snapshot(CreateSnapshotRequest(cluster, CreateSnapshotReq("to-restore"))).backup

    def fetch_latest_snapshot():
        return client.list_snapshots(ListSnapshotsRequest(cluster)).backups[0]

    assert poll_until(fetch_latest_snapshot, lambda entry: entry.status == "COMPLETED").restore_status == ""
    with pytest.raises(ClientRequestException) as raised:
        client.restore_snapshot(RestoreSnapshotRequest(cluster, snapshot.id, RestoreSnapshotReq(cluster)))
    assert raised.value.error_msg == wording
    body = RestoreSnapshotReq(cluster, "index-1", "(.+)", "restored_$1", replace_exist_indices=False)
    assert client.restore_snapshot(RestoreSnapshotRequest(cluster, snapshot.id, body)).status_code == 201
    assert (
        poll_until(fetch_latest_snapshot, lambda entry: entry.restore_status != "restoring").restore_status == "success"
    )
    assert "restored_index-1" in css.call("GET", f"/api/v1/clusters/{cluster}/restores")["indices"]
    css.reset()
