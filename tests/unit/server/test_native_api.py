"""Tests for clusters and tasks in the native API, using the real service and simulated clusters."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import pytest

from shardlift.model import Policy, StepStatus, Task, TaskStatus, Wait, WaitKind, Window
from shardlift.store.journal import Journal
from tests.support.api.api_client import assert_error
from tests.support.api.api_project import NEW, ApiProject

pytestmark = pytest.mark.asyncio(loop_scope="session")

MINUTE = timedelta(minutes=1)
POLICY_DEFAULTS = {"by_hand": False, "host_command": [], "script": "", "reboot": False, "downtime": False}
WINDOW = "mon-fri 01:00-05:00 Europe/Berlin"
IMAGE = {"image": NEW}


def make_cluster_path(world: ApiProject, rest: str = "") -> str:
    return f"/api/v1/clusters/{world.cluster.id}{rest}"


async def open_journal(world: ApiProject) -> Journal:
    """Claim the cluster lease and return a journal for writing task progress, as an executor would."""
    lease = await world.service.leases.claim(world.cluster.id)
    assert lease is not None
    return Journal(world.service.store.database, lease)


async def create_task_in_progress(world: ApiProject) -> tuple[Task, datetime]:
    """Return a task whose first node took 13 minutes, and the start time of its second node."""
    task, journal = await world.start_upgrade(), await open_journal(world)
    first, second, _ = task.total
    now = datetime.now(UTC)
    now = now.replace(microsecond=now.microsecond // 1000 * 1000)
    for order in range(13):
        begin = now - (13 - order) * MINUTE
        await journal.start_step(task.id, first, order, begin)
        done: dict[str, Any] = {"status": StepStatus.SUCCESS, "desc": "done", "evidence": {"log_tail": ["a", "b"]}}
        await journal.end_step(task.id, first, order, at=begin + MINUTE, **done)
    await journal.start_step(task.id, second, 0, now)
    await journal.record_progress(task.id, second, 0, {"waiting_for": "2 shards of logs-1", "shards_left": 2})
    await journal.record_shard_recovery_bytes(task.id, [("logs-1", 2048)])
    return task, now


# Clusters


async def test_cluster_detail_includes_live_node_status(world: ApiProject) -> None:
    await world.service.backend.get_driver("sim").stop(world.cluster.nodes[1], timeout_s=60)
    # A response waits only briefly for the first reading, and would otherwise have the summary `unknown`.
    await world.service.monitor.read(world.cluster, timeout_s=60)
    body = (await world.call("GET", make_cluster_path(world), token=True)).json()
    assert body["cluster_id"] == world.cluster.id
    states = [(node["pid"] is not None, node["version"], node["answers"]) for node in body["nodes"]]
    assert states == [(True, "2.19.4", True), (False, None, False), (True, "2.19.4", True)]
    assert body["nodes"][0]["url"] == f"http://{world.cluster.nodes[0].address}:9200"
    (listed,) = (await world.call("GET", "/api/v1/clusters")).json()["clusters"]
    assert [node["answers"] for node in listed["nodes"]] == [None] * 3


async def test_cluster_is_found_by_name_or_id(world: ApiProject) -> None:
    await world.service.monitor.read(world.cluster, timeout_s=60)
    by_id = (await world.call("GET", make_cluster_path(world))).json()
    by_name = (await world.call("GET", f"/api/v1/clusters/{world.cluster.name}")).json()
    del by_id["summary"], by_name["summary"]  # it follows the cluster's load, which each request may read again
    assert by_name == by_id
    for ref in (str(uuid4()), "%00", "x" * 500):
        assert_error(await world.call("GET", f"/api/v1/clusters/{ref}"), 404, "CSS.0016")


async def test_api_lists_images_and_upgrade_targets(world: ApiProject) -> None:
    listing = (await world.call("GET", "/api/v1/images")).json()
    assert [entry["image_id"] for entry in listing["images"]] == [
        image.id for image in world.service.backend.list_images()
    ]
    cross = (await world.call("GET", make_cluster_path(world, "/targets"), {"upgrade_type": "cross"})).json()
    assert world.target.id in [image["image_id"] for image in cross["images"]]
    assert (await world.call("GET", make_cluster_path(world, "/targets"), {"upgrade_type": "Cross"})).json() == cross
    assert (
        await world.call("GET", make_cluster_path(world, "/targets"), {"upgrade_type": "CROSS_ENGINE"})
    ).status_code == 200
    assert_error(await world.call("GET", make_cluster_path(world, "/targets"), {"upgrade_type": "up"}), 400, "CSS.0001")


# Upgrades


async def test_check_plan_and_task_responses_are_consistent(world: ApiProject) -> None:
    checked = (await world.call("POST", make_cluster_path(world, "/checks"), body=IMAGE)).json()
    assert checked["ok"] is True
    assert {node["name"] for batch in checked["plan"]["batches"] for node in batch} == {
        node.name for node in world.cluster.nodes
    }
    assert (await world.call("POST", make_cluster_path(world, "/plan"), body=IMAGE)).json() == checked["plan"]
    response = await world.call("POST", make_cluster_path(world, "/upgrade"), body=IMAGE | {"strategy": "in_place"})
    task = response.json()
    assert (response.status_code, task["status"], task["strategy"]) == (202, "RUNNING", "in_place")
    assert (task["nodes_total"], task["nodes_completed"], len(task["steps"])) == (3, 0, 39)
    plan = (await world.call("GET", f"/api/v1/tasks/{task['task_id']}/plan")).json()
    assert [[node["name"] for node in batch] for batch in plan["batches"]] == task["batches"]


async def test_task_response_has_fields_required_by_cli(world: ApiProject) -> None:
    task = (await world.call("POST", make_cluster_path(world, "/upgrade"), body=IMAGE)).json()
    required = {"task_id", "status", "nodes_total", "nodes_completed", "bytes_moved", "eta_s", "blocked_by", "steps"}
    assert required <= set(task)
    assert {"node", "order", "name", "status", "begin", "end", "desc"} <= set(task["steps"][0])


async def test_validation_error_identifies_field(world: ApiProject) -> None:
    for body, field in (
        (None, "image"),
        ({}, "image"),
        ({"image": "a b"}, "image"),
        ({"image": 1}, "image"),
        ([1], "object"),
        (IMAGE | {"strategy": "magic"}, "strategy"),
        (IMAGE | {"policy": {"windows": ["whenever"]}}, "window"),
        (IMAGE | {"policy": {"gates": {"load": 1}}}, "load"),
        (IMAGE | {"policy": {"gates": {"heap_percent": 101}}}, "heap_percent"),
        (IMAGE | {"policy": {"gates": {"on_breach": "wait"}}}, "gate"),
        (IMAGE | {"policy": {"canary": "maybe"}}, "canary"),
        (IMAGE | {"policy": {"unknown": 1}}, "unknown"),
    ):
        response = await world.call("POST", make_cluster_path(world, "/upgrade"), body=body)
        assert field in assert_error(response, 400, "CSS.0001")["error_msg"], body
    unknown = await world.call("POST", make_cluster_path(world, "/upgrade"), body={"image": "opensearch:9.9.9"})
    assert assert_error(unknown, 404, "CSS.0016")["error"] == "not_found"
    assert (await world.service.list_tasks(world.cluster.id)).total == 0


async def test_refused_upgrade_returns_structured_findings(world: ApiProject) -> None:
    body = IMAGE | {"backup_check": True}
    checked = (await world.call("POST", make_cluster_path(world, "/checks"), body=body)).json()
    assert (checked["ok"], checked["plan"]) == (False, None)
    for path in ("/plan", "/upgrade"):
        error = assert_error(await world.call("POST", make_cluster_path(world, path), body=body), 412, "CSS.0083")
        assert [(finding["rule"], finding["subject"]) for finding in error["findings"]] == [
            ("indices_backed_up", "index-1")
        ]
    await world.start_upgrade()
    assert_error(await world.call("POST", make_cluster_path(world, "/upgrade"), body=IMAGE), 409, "CSS.0011")


# Tasks


async def test_task_response_includes_evidence_and_progress(world: ApiProject) -> None:
    task, now = await create_task_in_progress(world)
    body = (await world.call("GET", f"/api/v1/tasks/{task.id}")).json()
    assert (body["nodes_completed"], body["bytes_moved"], body["blocked_by"]) == (1, 2048, "2 shards of logs-1")
    assert body["waits"] == {
        "kind": "other",
        "reason": "2 shards of logs-1",
        "until": None,
        "evidence": {"shards_left": 2},
        "actions": [],
        "commands": [],
    }
    assert body["steps"][0]["evidence"] == {"log_tail": ["a", "b"]}
    assert body["steps"][13]["progress"] == {"waiting_for": "2 shards of logs-1", "shards_left": 2}
    assert datetime.fromisoformat(body["steps"][13]["begin"]) == now
    assert 60 < body["eta_low_s"] < body["eta_s"] < body["eta_high_s"]
    listed = (await world.call("GET", make_cluster_path(world, "/tasks"), {"kind": "UPGRADING"})).json()
    assert (listed["total"], listed["tasks"][0]["task_id"]) == (1, task.id)
    assert (await world.call("GET", make_cluster_path(world, "/tasks"), {"start": 2})).json()["tasks"] == []


async def test_task_nodes_are_paginated(world: ApiProject) -> None:
    task, now = await create_task_in_progress(world)
    path = f"/api/v1/tasks/{task.id}/nodes"
    listing = (await world.call("GET", path)).json()
    assert listing["total"] == 3
    assert [(node["batch"], node["status"]) for node in listing["nodes"]] == [
        (1, "SUCCESS"),
        (2, "RUNNING"),
        (3, "WAITING"),
    ]
    times = [
        node[name] and datetime.fromisoformat(node[name]) for node in listing["nodes"] for name in ("begin", "end")
    ]
    assert times == [now - 13 * MINUTE, now, now, None, None, None]
    full_task = (await world.call("GET", f"/api/v1/tasks/{task.id}")).json()
    assert [step for node in listing["nodes"] for step in node["steps"]] == full_task["steps"]
    assert (await world.call("GET", path, {"start": 2, "limit": 1})).json()["nodes"] == listing["nodes"][1:2]
    assert (await world.call("GET", path, {"start": 4})).json()["nodes"] == []
    assert (await world.call("GET", f"{path}/{task.total[1]}")).json() == listing["nodes"][1]
    for query in ({"limit": 1001}, {"start": 0}):
        assert_error(await world.call("GET", path, query), 400, "CSS.0001")
    for name in ("nobody", "%00", "x" * 500):
        assert_error(await world.call("GET", f"{path}/{name}"), 404, "CSS.0016")


async def test_poll_can_omit_unchanged_sub_steps(world: ApiProject) -> None:
    task = await world.start_upgrade()
    path, journal = f"/api/v1/tasks/{task.id}", await open_journal(world)
    for order in (0, 1):
        await journal.start_step(task.id, task.total[0], order, datetime.now(UTC))
    await journal.record_wait(task.id, None)
    full_task = (await world.call("GET", path)).json()
    for revision, steps in ((task.revision + 1, full_task["steps"][1:2]), (task.revision + 2, [])):
        changed = await world.call("GET", path, {"after_revision": revision, "changed_only": "true"})
        assert changed.json() == full_task | {"steps": steps}


async def test_long_poll_returns_on_next_change(world: ApiProject) -> None:
    task = await world.start_upgrade()
    path = f"/api/v1/tasks/{task.id}"
    behind = await world.call("GET", path, {"after_revision": task.revision - 1, "wait_s": 60})
    assert behind.json()["revision"] == task.revision
    unchanged = await world.call("GET", path, {"after_revision": task.revision, "wait_s": 0})
    assert unchanged.json()["revision"] == task.revision
    poll = asyncio.create_task(world.call("GET", path, {"after_revision": task.revision, "wait_s": 60}))
    await asyncio.sleep(0)
    await (await open_journal(world)).end_task(task.id, TaskStatus.SUCCESS, None, datetime.now(UTC))
    body = (await poll).json()
    assert (body["revision"], body["status"], body["eta_s"]) == (task.revision + 1, "SUCCESS", 0)
    for query in ({"wait_s": 61}, {"wait_s": -1}, {"after_revision": "x"}):
        assert_error(await world.call("GET", path, query), 400, "CSS.0001")


async def test_failed_task_can_be_retried_until_it_is_aborted(world: ApiProject, wording) -> None:
    task = await world.store_task(status=TaskStatus.FAILED)
    retried = (await world.call("POST", f"/api/v1/tasks/{task.id}/retry")).json()
    assert (retried["status"], retried["execute_times"]) == ("RUNNING", 2)
    assert (await world.call("POST", f"/api/v1/tasks/{task.id}/abort")).json()["aborting"] is True
    error = assert_error(await world.call("POST", f"/api/v1/tasks/{task.id}/retry"), 412, "CSS.0078")
    assert error["error"] == "refused"
    assert error["remedy"] == wording


@pytest.mark.slow
async def test_task_can_be_paused_resumed_and_approved(world: ApiProject, wording) -> None:
    policy = {"canary": True, "gates": {"rejections": 0}, "windows": [WINDOW]}
    task = (await world.call("POST", make_cluster_path(world, "/upgrade"), body=IMAGE | {"policy": policy})).json()
    gates = {"rejections": 0, "on_breach": "wait", "wait_timeout_s": 600}
    assert task["policy"] == POLICY_DEFAULTS | {"canary": True, "gates": gates, "windows": [str(Window.parse(WINDOW))]}
    path = f"/api/v1/tasks/{task['task_id']}"
    for request, field, value in (
        ("pause", "paused", True),
        ("resume", "paused", False),
        ("approve", "approved", True),
    ):
        response = await world.call("POST", f"{path}/{request}")
        assert (response.status_code, response.json()[field]) == (200, value)
        css = (await world.call("GET", world.get_cluster_path("/upgrade/detail"))).json()["detailList"][0]
        assert css["status"] == "RUNNING", "the CSS API has no paused status"
    opens = datetime(2030, 1, 7, tzinfo=UTC)
    wait = Wait(WaitKind.WINDOW, "its window", {"task_id": "t1"}, until=opens)
    await (await open_journal(world)).mark_idle(task["task_id"], wait, pause=False)
    shown = (await world.call("GET", path)).json()
    assert (shown["status"], shown["blocked_by"]) == ("RUNNING", shown["waiting_for"])
    assert shown["waiting_for"] == wording
    assert shown["waits"] == {
        "kind": "window",
        "reason": "its window",
        "until": "2030-01-07T00:00:00.000Z",
        "evidence": {"task_id": "t1"},
        "actions": ["remove_windows"],
        "commands": ["shardlift task policy t1 --no-windows"],
    }
    assert (shown["hold_until"], shown["queue_position"]) == ("2030-01-07T00:00:00.000Z", None)
    assert_error(await world.call("POST", "/api/v1/tasks/none/pause"), 404, "CSS.0016")


async def test_patch_updates_task_policy(world: ApiProject) -> None:
    task = await world.start_upgrade()
    path = f"/api/v1/tasks/{task.id}/policy"
    gates = {"heap_percent": 80, "on_breach": "pause"}
    policy = (await world.call("PATCH", path, body={"gates": gates, "windows": [WINDOW]})).json()["policy"]
    both = {"heap_percent": 80.0, "on_breach": "pause", "wait_timeout_s": 600.0}
    assert policy == POLICY_DEFAULTS | {"canary": False, "gates": both, "windows": [str(Window.parse(WINDOW))]}
    policy = (await world.call("PATCH", path, body={"windows": [], "gates": None})).json()["policy"]
    assert policy == POLICY_DEFAULTS | {"canary": False, "gates": both, "windows": []}
    policy = (await world.call("PATCH", path, body={"gates": {}})).json()["policy"]
    assert policy == POLICY_DEFAULTS | {"canary": False, "gates": None, "windows": []}
    for body, field in (
        ({"gates": {"heap_percent": 101}}, "heap_percent"),
        ({"gates": {"on_breach": "wait"}}, "gate"),
        ({"windows": ["mon"]}, "window"),
        ({"strategy": "drain"}, "strategy"),
        ([1], None),
    ):
        refused = assert_error(await world.call("PATCH", path, body=body), 400, "CSS.0001")
        assert refused.get("field") == field
    assert (await world.service.load_task(task.id)).policy == Policy()
