"""Tests for the emulator's request journal, injected responses, reset, tokens, images and strict mode."""

from __future__ import annotations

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
from tests.support.api.running_server import until

DOCS = Path(__file__).parents[3] / "docs"
UPGRADE = "/inst-type/all/image/upgrade"
OWN = "3.4.0_25.1.0_0101"


@pytest.fixture(scope="module")
def shared() -> Iterator[Emulator]:
    images = [f"{OWN}=our-id", "3.77.0_26.1.0_0101"]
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


def send(css: Emulator, method: str, rest: str = "", body: object = None, **more: Any) -> httpx.Response:
    url = f"{css.url}/v1.0/{css.project_id}/clusters/{more.pop('cluster_id', css.cluster_id)}{rest}"
    return httpx.request(method, url, json=body, headers={"X-Auth-Token": css.token}, **{"timeout": 60} | more)


def images(css: Emulator, kind: str) -> list[dict[str, Any]]:
    return send(css, "GET", f"/target/{kind}/images").json()["imageInfoList"]


def upgrade(css: Emulator, kind: str = "same", **more: object) -> httpx.Response:
    body = {"target_image_id": images(css, kind)[0]["id"], "upgrade_type": kind, "agency": "ours"}
    return send(css, "POST", UPGRADE, body | more)


def newest(css: Emulator, query: str = "") -> dict[str, Any]:
    return send(css, "GET", f"/upgrade/detail{query}").json()["detailList"][0]


def ended(css: Emulator, query: str = "") -> dict[str, Any]:
    css.wait_task(newest(css, query)["id"])
    return newest(css, query)


def refusal(answer: httpx.Response) -> tuple[int, str]:
    return answer.status_code, answer.json()["error_code"]


# Request journal


def test_the_journal_has_each_request_with_body_and_status_but_no_secret(css: Emulator) -> None:
    send(css, "POST", UPGRADE, {"agency": "ours"})
    send(css, "GET", "/upgrade/detail?limit=3")
    send(css, "POST", "/changename", {"display_name": "x"})
    wrong, polled, unknown = css.requests()
    assert (wrong["call"], wrong["body"], wrong["status"]) == ("upgrade_core", {"agency": "ours"}, 400)
    assert (polled["query"], polled["body"], polled["status"]) == ({"limit": "3"}, None, 200)
    assert (unknown["call"], unknown["body"]) == (None, {"display_name": "x"})
    assert css.token not in str(css.requests())
    assert css.requests("upgrade_detail") == [polled]
    with pytest.raises(UsageError, match="unknown call 'upgrade'"):
        css.requests("upgrade")
    css.clear_requests()
    assert css.requests() == []


@pytest.mark.parametrize(
    "body", [b"\xff{", b"[" * 3000 + b"]" * 3000, b"[" * 300 + b"]" * 300, b'"\\ud800"', b"NaN"], ids=range(5)
)
def test_no_body_breaks_the_journal(css: Emulator, body: bytes) -> None:
    httpx.post(f"{css.url}/v1.0/x/clusters", content=body)
    assert [one["status"] for one in css.requests()] == [405]


# Injected responses


def test_a_call_answers_any_status_code_and_body(css: Emulator) -> None:
    css.add_fault("call", call="show_cluster", status=409)
    css.add_fault("call", call="show_cluster", status=418, code="CSS.0042")
    css.add_fault("call", call="show_cluster", status=502, body="<html>Bad gateway</html>")
    css.add_fault("call", call="list_clusters", status=403, body={"message": "no"})
    assert [refusal(send(css, "GET")) for _ in range(2)] == [(409, "CSS.0011"), (418, "CSS.0042")]
    assert send(css, "GET").text == "<html>Bad gateway</html>"
    listed = httpx.get(f"{css.url}/v1.0/{css.project_id}/clusters", headers={"X-Auth-Token": css.token})
    assert (listed.status_code, listed.json(), css.faults()) == (403, {"message": "no"}, [])


def test_a_late_answer_makes_only_an_impatient_client_fail(css: Emulator) -> None:
    css.add_fault("call", call="show_cluster", delay_s=0.5, times=2)
    with pytest.raises(httpx.ReadTimeout):
        send(css, "GET", timeout=0.1)
    assert (send(css, "GET").status_code, css.faults()) == (200, [])


@pytest.mark.parametrize("lost", [False, True])
def test_a_connection_is_cut_before_or_after_the_work(css: Emulator, lost: bool) -> None:
    css.add_fault("call", call="upgrade_core", cut=True, lost=lost)
    with pytest.raises(httpx.TransportError):
        upgrade(css)
    assert send(css, "GET", "/upgrade/detail").json()["totalSize"] == lost
    assert [one["status"] for one in css.requests("upgrade_core")] == [None]


# Initial state and reset


def test_a_reset_in_the_middle_of_a_task_returns_to_the_start(css: Emulator) -> None:
    def state() -> list[object]:
        listed = css.call("GET", f"/v1.0/{css.project_id}/clusters")
        return [listed, *(send(css, "GET", rest).json() for rest in ("/upgrade/detail", "/index_snapshots"))]

    before, offered = state(), images(css, "same")
    upgrade(css).raise_for_status()
    assert ended(css)["status"] == "SUCCESS"
    css.add_fault("slow", node="3", factor=100)
    upgrade(css).raise_for_status()
    until(lambda: newest(css)["completedNodes"], bool)
    css.reset()
    assert (css.requests(), css.faults()) == ([], [])
    assert (state(), images(css, "same")) == (before, offered)
    upgrade(css).raise_for_status()
    assert ended(css)["status"] == "SUCCESS"


def test_same_always_has_a_newer_image(css: Emulator) -> None:
    installed = []
    for _ in range(2):
        upgrade(css).raise_for_status()  # passes the backup check, because there is a snapshot
        installed.append(ended(css)["imageInfo"]["displayName"])
    assert len({*installed, images(css, "same")[0]["displayName"]}) == 3


def test_own_images_have_their_names_and_ids(css: Emulator) -> None:
    unknown, known, *_ = images(css, "cross")
    assert (unknown["datastoreVersion"], known["displayName"], known["id"]) == ("3.77.0", OWN, "our-id")
    upgrade(css, "cross").raise_for_status()
    assert ended(css)["status"] == "SUCCESS"
    assert send(css, "GET").json()["datastore"]["subVersion"] == "3.77.0_26.1.0_0101"
    with pytest.raises(UsageError, match="not a valid image name"), emulator(images=["latest"]):
        pass


def test_a_user_and_a_password_give_a_token_and_the_endpoint(css: Emulator) -> None:
    def connect(password: str) -> Connection:
        login = {"username": "ci", "password": password, "user_domain_name": "OTC1", "project_name": "eu-de_tests"}
        made = Connection(auth={"auth_url": f"{css.url}/v3", **login}, region_name="eu-de")
        sdk.register_otc_extensions(made)
        return made

    assert connect("horse").css.get_cluster(css.cluster_id).name == css.cluster_name
    with pytest.raises(SDKException, match="username or password is incorrect"):
        connect("mule")
    assert {one["status"] for one in css.requests("create_token")} == {201, 401}
    assert "horse" not in str(css.requests())


# Task details


def test_a_paused_task_names_its_node_and_the_reason(css: Emulator) -> None:
    upgrade(css).raise_for_status()
    begun = until(lambda: newest(css), lambda task: task["currentNodeDetail"][0]["status"] != "WAITING")
    css.call("POST", f"/api/v1/tasks/{begun['id']}/pause")
    task = until(lambda: newest(css), lambda task: "an operator to resume it" in task["currentNodeDetail"][12]["desc"])
    assert (task["status"], task["currentNodeDetail"][12]["status"]) == ("RUNNING", "RUNNING")
    done = css.call("GET", f"/api/v1/tasks/{task['id']}")["nodes_completed"]
    assert task["currentNodeName"] == task["totalNodes"].split(",")[done - 1]


def test_a_node_that_does_not_start_is_unavailable_with_the_reason(css: Emulator) -> None:
    css.add_fault("step", node="2", order=10)
    upgrade(css).raise_for_status()
    task, shown = ended(css), send(css, "GET").json()
    assert [node["name"] for node in shown["instances"] if node["status"] == "303"] == [task["currentNodeName"]]
    assert task["failMessage"] in shown["failedReason"]["errorMsg"]


def test_a_batch_size_stops_nodes_together(strict: Emulator) -> None:
    upgrade(strict, indices_backup_check=False, batch_size=2).raise_for_status()
    task = ended(strict)
    assert (task["status"], task["batchSize"]) == ("SUCCESS", 2)


# Strict mode: the restrictions of the real service


def test_only_a_failed_task_can_be_aborted_and_not_between_two_versions(strict: Emulator) -> None:
    strict.add_fault("slow", node="2", factor=100)
    strict.add_fault("step", node="1", order=1)
    upgrade(strict, "cross", indices_backup_check=False).raise_for_status()
    abort = f"/upgrade/{newest(strict)['id']}/retry?retry_mode=abort"
    assert "is RUNNING" in send(strict, "PUT", abort).json()["error_msg"]
    assert ended(strict)["completedNodes"]
    answer = send(strict, "PUT", abort)
    assert (refusal(answer), "before the first node" in answer.text) == ((400, "CSS.5090"), True)
    send(strict, "PUT", abort.partition("?")[0]).raise_for_status()


def test_a_failed_patch_can_be_aborted_once(strict: Emulator) -> None:
    strict.add_fault("step", node="1", order=1)
    upgrade(strict, indices_backup_check=False).raise_for_status()
    abort = f"/upgrade/{ended(strict)['id']}/retry?retry_mode=abort"
    assert [send(strict, "PUT", abort).status_code for _ in range(2)] == [200, 400]
    assert newest(strict)["status"] == "PARTIAL_FAILED"


def test_only_the_strict_emulator_keeps_all_zones_and_knows_no_own_words(strict: Emulator, css: Emulator) -> None:
    body = {"source_az": "zone-a", "target_az": "zone-b,zone-c", "migrate_type": "multi_az_change", "agency": "ours"}
    move = ("POST", "/inst-type/all/azmigrate", body | {"indices_backup_check": False})
    for call, code in ((move, "CSS.5011"), (("GET", "/upgrade/detail?action_mode=REBOOTING"), "CSS.0001")):
        assert refusal(send(strict, *call)) == (400, code)
        send(css, *call).raise_for_status()


def test_one_node_in_a_zone_is_too_few_for_the_strict_emulator() -> None:
    with emulator(strict=True, nodes=3, data_bytes=0) as css:
        node = send(css, "GET").json()["instances"][0]
        for answer in (upgrade(css), send(css, "PUT", f"/instance/{node['id']}/replace")):
            assert (refusal(answer), "zone-a" in answer.text) == ((412, "CSS.0078"), True)


# Documentation


def test_the_page_lists_all_calls() -> None:
    listed = re.findall(r"^\| `(\w+)` \| `(?:GET|POST|PUT|DELETE) ", (DOCS / "css.md").read_text(), re.MULTILINE)
    assert sorted(listed) == list(CALLS)


def test_the_token_is_not_sent_to_a_proxy(css: Emulator, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    monkeypatch.setattr("urllib.request._opener", None)  # the opener reads the environment only once
    assert css.call("GET", "/api/v1/clusters")["total"] == 1
