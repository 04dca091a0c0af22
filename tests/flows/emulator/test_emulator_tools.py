"""Tests for the emulator's request journal, injected responses, reset, tokens, images and strict mode."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from openstack.connection import Connection
from openstack.exceptions import SDKException
from otcextensions import sdk

from shardlift.emulator.calls import CALLS
from shardlift.errors import UsageError
from shardlift.testing import Emulator, emulator
from tests.support.api.running_server import poll_until

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[3] / "docs"
UPGRADE = "/inst-type/all/image/upgrade"
CUSTOM_IMAGE = "3.4.0_25.1.0_0101"


@pytest.fixture(scope="module")
def shared() -> Iterator[Emulator]:
    images = [f"{CUSTOM_IMAGE}=our-id", "3.77.0_26.1.0_0101"]
    with emulator(speed=3000, snapshot=True, images=images, user="ci", password="horse") as running:
        yield running


@pytest.fixture
def css(shared: Emulator) -> Emulator:
    shared.reset()
    return shared


@pytest.fixture(scope="module")
def shared_strict() -> Iterator[Emulator]:
    with emulator(speed=3000, strict=True, data_bytes=2**20) as running:
        yield running


@pytest.fixture
def strict(shared_strict: Emulator) -> Emulator:
    shared_strict.reset()
    return shared_strict


def send_request(css: Emulator, method: str, rest: str = "", body: object = None, **more: Any) -> httpx.Response:
    url = f"{css.url}/v1.0/{css.project_id}/clusters/{more.pop('cluster_id', css.cluster_id)}{rest}"
    return httpx.request(method, url, json=body, headers={"X-Auth-Token": css.token}, **{"timeout": 60} | more)


def list_images(css: Emulator, kind: str) -> list[dict[str, Any]]:
    return send_request(css, "GET", f"/target/{kind}/images").json()["imageInfoList"]


def start_upgrade(css: Emulator, kind: str = "same", **options: object) -> httpx.Response:
    body = {"target_image_id": list_images(css, kind)[0]["id"], "upgrade_type": kind, "agency": "ours"}
    return send_request(css, "POST", UPGRADE, body | options)


def fetch_latest_task(css: Emulator, query: str = "") -> dict[str, Any]:
    return send_request(css, "GET", f"/upgrade/detail{query}").json()["detailList"][0]


def wait_for_latest_task(css: Emulator, query: str = "") -> dict[str, Any]:
    css.wait_task(fetch_latest_task(css, query)["id"])
    return fetch_latest_task(css, query)


def get_status_and_error_code(response: httpx.Response) -> tuple[int, str]:
    return response.status_code, response.json()["error_code"]


# Request journal


def test_journal_records_requests_without_secrets(css: Emulator) -> None:
    send_request(css, "POST", UPGRADE, {"agency": "ours"})
    send_request(css, "GET", "/upgrade/detail?limit=3")
    send_request(css, "POST", "/changename", {"display_name": "x"})
    invalid, polled, unknown = css.requests()
    assert (invalid["call"], invalid["body"], invalid["status"]) == ("upgrade_core", {"agency": "ours"}, 400)
    assert (polled["query"], polled["body"], polled["status"]) == ({"limit": "3"}, None, 200)
    assert (unknown["call"], unknown["body"]) == (None, {"display_name": "x"})
    assert css.token not in str(css.requests())
    assert css.requests("upgrade_detail") == [polled]
    with pytest.raises(UsageError) as raised:
        css.requests("upgrade")
    assert (raised.value.field, raised.value.value) == ("call", "upgrade")
    css.clear_requests()
    assert css.requests() == []


@pytest.mark.parametrize(
    "body", [b"\xff{", b"[" * 3000 + b"]" * 3000, b"[" * 300 + b"]" * 300, b'"\\ud800"', b"NaN"], ids=range(5)
)
def test_journal_handles_malformed_request_body(css: Emulator, body: bytes) -> None:
    httpx.post(f"{css.url}/v1.0/x/clusters", content=body)
    assert [entry["status"] for entry in css.requests()] == [405]


# Injected responses


def test_fault_returns_custom_status_code_and_body(css: Emulator) -> None:
    css.add_fault("call", call="show_cluster", status=409)
    css.add_fault("call", call="show_cluster", status=418, code="CSS.0042")
    css.add_fault("call", call="show_cluster", status=502, body="<html>Bad gateway</html>")
    css.add_fault("call", call="list_clusters", status=403, body={"message": "no"})
    assert [get_status_and_error_code(send_request(css, "GET")) for _ in range(2)] == [
        (409, "CSS.0011"),
        (418, "CSS.0042"),
    ]
    assert send_request(css, "GET").text == "<html>Bad gateway</html>"
    listed = httpx.get(f"{css.url}/v1.0/{css.project_id}/clusters", headers={"X-Auth-Token": css.token})
    assert (listed.status_code, listed.json(), css.faults()) == (403, {"message": "no"}, [])


def test_delayed_response_fails_only_with_short_client_timeout(css: Emulator) -> None:
    css.add_fault("call", call="show_cluster", delay_s=0.5, times=2)
    with pytest.raises(httpx.ReadTimeout):
        send_request(css, "GET", timeout=0.1)
    assert (send_request(css, "GET").status_code, css.faults()) == (200, [])


@pytest.mark.parametrize("lost", [False, True])
def test_fault_drops_connection_before_or_after_handling_request(css: Emulator, lost: bool) -> None:
    css.add_fault("call", call="upgrade_core", cut=True, lost=lost)
    with pytest.raises(httpx.TransportError):
        start_upgrade(css)
    assert send_request(css, "GET", "/upgrade/detail").json()["totalSize"] == lost
    assert [entry["status"] for entry in css.requests("upgrade_core")] == [None]


# Initial state and reset


@pytest.mark.long
def test_reset_during_task_restores_initial_state(css: Emulator) -> None:
    def fetch_state() -> list[object]:
        listed = css.call("GET", f"/v1.0/{css.project_id}/clusters")
        return [listed, *(send_request(css, "GET", rest).json() for rest in ("/upgrade/detail", "/index_snapshots"))]

    before, offered = fetch_state(), list_images(css, "same")
    start_upgrade(css).raise_for_status()
    assert wait_for_latest_task(css)["status"] == "SUCCESS"
    css.add_fault("slow", node="3", factor=100)
    start_upgrade(css).raise_for_status()
    poll_until(lambda: fetch_latest_task(css)["completedNodes"], bool)
    css.reset()
    assert (css.requests(), css.faults()) == ([], [])
    assert (fetch_state(), list_images(css, "same")) == (before, offered)
    start_upgrade(css).raise_for_status()
    assert wait_for_latest_task(css)["status"] == "SUCCESS"


@pytest.mark.long
def test_same_version_upgrade_always_offers_newer_image(css: Emulator) -> None:
    installed = []
    for _ in range(2):
        start_upgrade(css).raise_for_status()  # passes the backup check, because there is a snapshot
        installed.append(wait_for_latest_task(css)["imageInfo"]["displayName"])
    assert len({*installed, list_images(css, "same")[0]["displayName"]}) == 3


def test_custom_images_keep_their_names_and_ids(css: Emulator, wording) -> None:
    unknown, known, *_ = list_images(css, "cross")
    assert (unknown["datastoreVersion"], known["displayName"], known["id"]) == ("3.77.0", CUSTOM_IMAGE, "our-id")
    start_upgrade(css, "cross").raise_for_status()
    assert wait_for_latest_task(css)["status"] == "SUCCESS"
    assert send_request(css, "GET").json()["datastore"]["subVersion"] == "3.77.0_26.1.0_0101"
    with pytest.raises(UsageError) as raised, emulator(images=["latest"]):
        pass
    assert raised.value.value == "latest"
    assert raised.value.message == wording


def test_password_authentication_returns_token_and_endpoint(css: Emulator) -> None:
    def connect(password: str) -> Connection:
        credentials = {
            "username": "ci",
            "password": password,
            "user_domain_name": "OTC1",
            "project_name": "eu-de_tests",
        }
        connection = Connection(auth={"auth_url": f"{css.url}/v3", **credentials}, region_name="eu-de")
        sdk.register_otc_extensions(connection)
        return connection

    assert connect("horse").css.get_cluster(css.cluster_id).name == css.cluster_name
    with pytest.raises(SDKException, match="username or password is incorrect"):
        connect("mule")
    assert {entry["status"] for entry in css.requests("create_token")} == {201, 401}
    assert "horse" not in str(css.requests())


# Task details


def test_paused_task_reports_current_node_and_reason(css: Emulator) -> None:
    start_upgrade(css).raise_for_status()
    started = poll_until(
        lambda: fetch_latest_task(css), lambda task: task["currentNodeDetail"][0]["status"] != "WAITING"
    )
    css.call("POST", f"/api/v1/tasks/{started['id']}/pause")
    task = poll_until(
        lambda: fetch_latest_task(css), lambda task: "an operator to resume it" in task["currentNodeDetail"][12]["desc"]
    )
    assert (task["status"], task["currentNodeDetail"][12]["status"]) == ("RUNNING", "RUNNING")
    done = css.call("GET", f"/api/v1/tasks/{task['id']}")["nodes_completed"]
    assert task["currentNodeName"] == task["totalNodes"].split(",")[done - 1]


def test_node_that_fails_to_start_is_reported_as_unavailable(css: Emulator) -> None:
    css.add_fault("step", node="2", order=10)
    start_upgrade(css).raise_for_status()
    task, shown = wait_for_latest_task(css), send_request(css, "GET").json()
    assert [node["name"] for node in shown["instances"] if node["status"] == "303"] == [task["currentNodeName"]]
    assert task["failMessage"] in shown["failedReason"]["errorMsg"]


@pytest.mark.long
def test_upgrade_accepts_batch_size(strict: Emulator) -> None:
    start_upgrade(strict, indices_backup_check=False, batch_size=2).raise_for_status()
    task = wait_for_latest_task(strict)
    assert (task["status"], task["batchSize"]) == ("SUCCESS", 2)


# Strict mode: the restrictions of the real service


@pytest.mark.long
def test_strict_mode_rejects_abort_of_running_or_mixed_version_upgrade(strict: Emulator, wording) -> None:
    strict.add_fault("slow", node="2", factor=100)
    strict.add_fault("step", node="1", order=1)
    start_upgrade(strict, "cross", indices_backup_check=False).raise_for_status()
    abort = f"/upgrade/{fetch_latest_task(strict)['id']}/retry?retry_mode=abort"
    assert "RUNNING" in send_request(strict, "PUT", abort).json()["error_msg"]
    assert wait_for_latest_task(strict)["completedNodes"]
    response = send_request(strict, "PUT", abort)
    assert get_status_and_error_code(response) == (400, "CSS.5090")
    assert re.sub(r"\d+", "<count>", response.json()["error_msg"]) == wording
    send_request(strict, "PUT", abort.partition("?")[0]).raise_for_status()


@pytest.mark.long
def test_failed_patch_upgrade_can_be_aborted_only_once(strict: Emulator) -> None:
    strict.add_fault("step", node="1", order=1)
    start_upgrade(strict, indices_backup_check=False).raise_for_status()
    abort = f"/upgrade/{wait_for_latest_task(strict)['id']}/retry?retry_mode=abort"
    assert [send_request(strict, "PUT", abort).status_code for _ in range(2)] == [200, 400]
    assert fetch_latest_task(strict)["status"] == "PARTIAL_FAILED"


def test_only_strict_mode_rejects_zone_removal_and_api_extensions(strict: Emulator, css: Emulator) -> None:
    body = {"source_az": "zone-a", "target_az": "zone-b,zone-c", "migrate_type": "multi_az_change", "agency": "ours"}
    move = ("POST", "/inst-type/all/azmigrate", body | {"indices_backup_check": False})
    for call, code in ((move, "CSS.5011"), (("GET", "/upgrade/detail?action_mode=REBOOTING"), "CSS.0001")):
        assert get_status_and_error_code(send_request(strict, *call)) == (400, code)
        send_request(css, *call).raise_for_status()


def test_strict_mode_rejects_single_node_per_zone() -> None:
    with emulator(strict=True, nodes=3, data_bytes=0) as css:
        node = send_request(css, "GET").json()["instances"][0]
        for response in (start_upgrade(css), send_request(css, "PUT", f"/instance/{node['id']}/replace")):
            assert (get_status_and_error_code(response), "zone-a" in response.text) == ((412, "CSS.0078"), True)


# Documentation


def test_documentation_lists_all_api_calls() -> None:
    listed = re.findall(r"^\| `(\w+)` \| `(?:GET|POST|PUT|DELETE) ", (DOCS / "css.md").read_text(), re.MULTILINE)
    assert sorted(listed) == list(CALLS)


def test_token_is_not_sent_to_proxy(css: Emulator, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    monkeypatch.setattr("urllib.request._opener", None)  # the opener reads the environment only once
    assert css.call("GET", "/api/v1/clusters")["total"] == 1
