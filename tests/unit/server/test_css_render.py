"""Field-by-field tests of how tasks and clusters are serialized in CSS API responses."""

from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.model import (
    Cluster,
    ClusterStatus,
    Image,
    StepStatus,
    SubStep,
    Task,
    TaskKind,
    TaskStatus,
    Wait,
    WaitKind,
    ZoneChange,
    describe_partial_progress,
)
from shardlift.polling.membership import ClusterMembership
from shardlift.server.css import documents
from shardlift.server.css.clusters import build_cluster_detail
from tests.support.clusters.samples import START, make_cluster, make_image, make_task

IMAGE = make_image("3.4.0")
CLUSTER = make_cluster("project", make_image("2.19.4"))
NODES = [node.name for node in CLUSTER.nodes]
DONE = 13 * 3
NOT_POLLED = ClusterMembership()


def render_task_detail(task: Task) -> dict:
    return dump_document(documents.UpgradeDetailInfo.from_task(task, IMAGE))


def dump_document(document: documents.CssDocument) -> dict:
    return document.model_dump(mode="json", by_alias=True, exclude_none=True)


def finish_task(task: Task, status: TaskStatus, **changes: object) -> Task:
    return replace(task, status=status, ended_at=START + timedelta(hours=1), **changes)


def update_step(task: Task, node: str, order: int, **changes: object) -> Task:
    steps = tuple(replace(row, **changes) if (row.node, row.order) == (node, order) else row for row in task.steps)
    return replace(task, steps=steps)


def test_running_task_has_all_documented_fields() -> None:
    shown = render_task_detail(make_task(CLUSTER, IMAGE, done=13 + 4))
    assert shown | {"id": "", "currentNodeDetail": [], "imageInfo": {}} == {
        "id": "",
        "startTime": "2023-01-05T02:23:39",
        "endTime": "",
        "status": "RUNNING",
        "agencyName": "css_test_agency",
        "imageInfo": {},
        "totalNodes": ",".join(NODES),
        "completedNodes": NODES[0],
        "currentNodeName": NODES[1],
        "executeTimes": "1",
        "currentNodeDetail": [],
        "batchSize": 1,
        "currentBatchNodes": NODES[1],
    }
    assert shown["imageInfo"] == {
        "id": IMAGE.id,
        "displayName": "3.4.0_1.0.0_1105",
        "imageDesc": "OpenSearch 3.4.0",
        "datastoreType": "opensearch",
        "datastoreVersion": "3.4.0",
        "priority": 16,
    }


def test_task_detail_lists_13_sub_steps_in_order_and_leaves_unset_times_empty() -> None:
    steps = render_task_detail(make_task(CLUSTER, IMAGE, done=4))["currentNodeDetail"]
    assert [step["order"] for step in steps] == list(range(13))
    assert [step["status"] for step in steps] == ["SUCCESS"] * 4 + ["RUNNING"] + ["WAITING"] * 8
    assert steps[0] == {
        "order": 0,
        "name": "Data migration",
        "status": "SUCCESS",
        "desc": "Data is migrated from a node to other nodes in the cluster by running the exclude command.",
        "beginTime": "2023-01-05T02:23:39",
        "endTime": "2023-01-05T02:24:39",
    }
    assert (steps[4]["beginTime"], steps[4]["endTime"]) == ("2023-01-05T02:27:39", "")
    assert steps[12] == {
        "order": 12,
        "name": "Task status update",
        "status": "WAITING",
        "desc": SubStep.TASK_STATUS_UPDATE.desc,
        "beginTime": "",
        "endTime": "",
    }


def test_displayed_node_follows_task_progress() -> None:
    fresh = make_task(CLUSTER, IMAGE, done=-1)
    assert fresh.displayed_node == NODES[0]  # not started yet: the first planned node
    assert make_task(CLUSTER, IMAGE, done=13).displayed_node == NODES[1]
    between = update_step(make_task(CLUSTER, IMAGE, done=13), NODES[1], 0, status=StepStatus.WAITING, begin=None)
    assert between.displayed_node == NODES[1]
    assert finish_task(make_task(CLUSTER, IMAGE, done=DONE), TaskStatus.SUCCESS).displayed_node == NODES[2]
    assert make_task(CLUSTER, IMAGE, done=DONE).displayed_node == NODES[2]
    aborted = finish_task(between, TaskStatus.PARTIAL_FAILED)
    assert aborted.displayed_node == NODES[0]  # stopped between nodes: the last completed node
    assert (
        render_task_detail(replace(aborted, fail_message="someone aborted it"))["failMessage"] == "someone aborted it"
    )


def make_waiting_task(task: Task) -> Task:
    """Return the task as it was before its current sub-step started, waiting for a maintenance window."""
    row = next((row for row in task.steps if row.status is StepStatus.RUNNING), task.steps[0])
    task = update_step(task, row.node, row.order, status=StepStatus.WAITING, begin=None, attempts=0)
    return replace(task, between_nodes=Wait(WaitKind.OTHER, "Sunday"), at_rest=True)


@pytest.mark.parametrize(
    ("done", "batch_size", "completed", "current", "order", "status"),
    [
        (0, 1, [], NODES[:1], 0, "WAITING"),
        (0, 2, [], NODES[:2], 0, "WAITING"),
        (13, 1, [], NODES[:1], 12, "RUNNING"),
        (26, 2, NODES[:1], NODES[1:2], 12, "RUNNING"),
        (18, 1, NODES[:1], NODES[1:2], 5, "WAITING"),  # a retry
    ],
)
def test_waiting_task_shows_node_and_reason(*, done, batch_size, completed, current, order, status) -> None:
    shown = render_task_detail(make_waiting_task(make_task(CLUSTER, IMAGE, done=done, batch_size=batch_size)))
    assert (shown["completedNodes"], shown["currentNodeName"]) == (",".join(completed), ",".join(current))
    (step,) = [step for step in shown["currentNodeDetail"] if "Waiting for Sunday." in step["desc"]]
    assert (step["order"], step["status"], step["endTime"]) == (order, status, "")


def test_task_without_journal_rows_shows_13_waiting_steps() -> None:
    steps = render_task_detail(make_task(CLUSTER, IMAGE, steps=()))["currentNodeDetail"]
    assert [(step["order"], step["status"]) for step in steps] == [(order, "WAITING") for order in range(13)]
    assert [step["name"] for step in steps] == [step.title for step in SubStep]


def test_successful_task_lists_all_nodes_as_completed() -> None:
    shown = render_task_detail(finish_task(make_task(CLUSTER, IMAGE, done=DONE), TaskStatus.SUCCESS))
    assert shown["completedNodes"] == shown["totalNodes"]
    assert (shown["currentNodeName"], shown["currentBatchNodes"]) == ("", "")
    assert shown["endTime"] == "2023-01-05T03:23:39"
    assert "failMessage" not in shown
    assert len(shown["currentNodeDetail"]) == 13


def test_failed_step_description_includes_evidence() -> None:
    failed = update_step(
        make_task(CLUSTER, IMAGE, done=10),
        NODES[0],
        10,
        status=StepStatus.FAILED,
        desc="The engine did not start.",
        evidence={"exit_code": 1, "log_tail": ["line 1", "Unrecognized VM option 'Nonsense'"], "empty": None},
    )
    shown = render_task_detail(finish_task(failed, TaskStatus.FAILED, fail_message="esn-1: Node start failed"))
    assert shown["failMessage"] == "esn-1: Node start failed"
    step = shown["currentNodeDetail"][10]
    assert step["status"] == "FAILED"
    assert step["desc"] == (
        "The engine did not start. exit_code: 1; log_tail: line 1 | Unrecognized VM option 'Nonsense'"
    )
    assert shown["currentNodeName"] == NODES[0]


def test_failed_step_without_evidence_shows_task_message() -> None:
    failed = update_step(make_task(CLUSTER, IMAGE), NODES[0], 0, status=StepStatus.FAILED)
    shown = render_task_detail(finish_task(failed, TaskStatus.FAILED, fail_message="drain stalled on index-a"))
    assert shown["currentNodeDetail"][0]["desc"].endswith("drain stalled on index-a")


def test_failure_reason_is_not_duplicated() -> None:
    failure = {
        "status": StepStatus.FAILED,
        "desc": "no room there; remedy: buy",
        "evidence": {"error": "no room there"},
    }
    failed = update_step(make_task(CLUSTER, IMAGE), NODES[0], 0, **failure)
    shown = render_task_detail(finish_task(failed, TaskStatus.FAILED, fail_message="esn-1, sub-step 0: no room there"))
    assert shown["currentNodeDetail"][0]["desc"].count("no room there") == 1


def test_abort_message_truncates_node_list() -> None:
    message = describe_partial_progress(make_task(CLUSTER, IMAGE), [f"n{at}" for at in range(100)], IMAGE)
    assert ("n4" in message, "n5" in message, "95" in message) == (True, False, True)


def test_final_zone_map_uses_same_order_as_total_nodes() -> None:
    task = make_task(CLUSTER, IMAGE, kind=TaskKind.AZ_MIGRATION)
    zones = ZoneChange("ess", "az_migrate", "a", "c", (("c", tuple(NODES)),))
    shown = render_task_detail(replace(task, plan=replace(task.plan, batches=task.plan.batches[::-1], zones=zones)))
    assert shown["finalAzInfoMap"] == f'{{"c":"{shown["totalNodes"]}"}}'


def test_evidence_is_truncated_and_deduplicated() -> None:
    text = documents.format_evidence_line(
        {"error": "the disk is full", "pid": 7, "exit": 1, "log": ["x" * 9000]}, "the disk is full; pid: 7"
    )
    assert len(text) < 1600
    assert text.startswith("exit: 1; log: xxx")
    nested = documents.format_evidence_line({"findings": [{"rule": "disk_room", "reason": "full"}], "text": "a\nb\n"})
    assert nested == "findings: rule: disk_room, reason: full; text: a | b"


def test_detail_shows_batch_size_and_current_batch() -> None:
    shown = render_task_detail(make_task(CLUSTER, IMAGE, done=1, batch_size=2))
    assert shown["batchSize"] == 2
    assert shown["currentBatchNodes"] == ",".join(NODES[:2])


def test_deleted_image_is_shown_with_id_only() -> None:
    info = dump_document(documents.UpgradeDetailInfo.from_task(make_task(CLUSTER, IMAGE), None))["imageInfo"]
    assert info == {
        "id": IMAGE.id,
        "displayName": "",
        "imageDesc": "",
        "datastoreType": "",
        "datastoreVersion": "",
        "priority": 0,
    }


def test_zone_migration_has_no_image_info() -> None:
    assert "imageInfo" not in render_task_detail(make_task(CLUSTER, IMAGE, kind=TaskKind.AZ_MIGRATION))


def render_cluster_detail(
    cluster: Cluster, image: Image | None, task: Task | None, seen: ClusterMembership = NOT_POLLED
) -> dict:
    return build_cluster_detail(cluster, image, task, seen).model_dump(mode="json", by_alias=True)


def test_idle_cluster_is_rendered_as_available() -> None:
    shown = render_cluster_detail(
        CLUSTER, make_image("2.19.4"), None, ClusterMembership(frozenset(NODES), disk_bytes={NODES[0]: 40 << 30})
    )
    assert (shown["status"], shown["actions"], shown["actionProgress"]) == ("200", [], {})
    assert shown["datastore"] == {"type": "opensearch", "version": "2.19.4", "subVersion": "2.19.4_1.0.0_1105"}
    assert shown["failedReason"] is None
    assert shown["instances"][0] == {
        "id": CLUSTER.nodes[0].id,
        "name": "css-test-ess-esn-1-1",
        "type": "ess",
        "status": "200",
        "azCode": "zone-a",
        "ip": "127.77.0.1",
        "specCode": "ess.heap-512m",
        "volume": {"type": "LOCAL", "size": 40},
    }
    assert shown["instances"][1]["volume"] == {"type": "", "size": 0}


@pytest.mark.parametrize(("done", "percent"), [(0, "0%"), (13, "33%"), (DONE - 1, "97%"), (DONE, "100%")])
def test_busy_cluster_shows_progress(done: int, percent: str) -> None:
    busy = replace(CLUSTER, busy_with="UPGRADING")
    shown = render_cluster_detail(busy, None, make_task(busy, IMAGE, done=done))
    assert (shown["actions"], shown["actionProgress"]) == (["UPGRADING"], {"UPGRADING": percent})


def get_node_statuses(cluster: object, task: Task | None) -> list[str]:
    return [node["status"] for node in render_cluster_detail(cluster, None, task)["instances"]]


def test_node_without_live_status_is_shown_as_unavailable_from_shutdown_to_rejoin() -> None:
    busy = replace(CLUSTER, busy_with="UPGRADING")
    assert get_node_statuses(busy, make_task(busy, IMAGE, done=5)) == ["200", "200", "200"]
    assert get_node_statuses(busy, make_task(busy, IMAGE, done=6)) == ["303", "200", "200"]
    assert get_node_statuses(busy, make_task(busy, IMAGE, done=11)) == ["303", "200", "200"]
    assert get_node_statuses(busy, make_task(busy, IMAGE, done=12)) == ["200", "200", "200"]


@pytest.mark.parametrize(
    ("aborting", "nodes_up", "expected"),
    [(False, 3, "no room"), (True, 3, None), (True, 2, NODES[2])],
    ids=["failed", "aborted", "node_missing"],
)
def test_failure_is_shown_until_abort_or_while_node_is_missing(
    aborting: bool, nodes_up: int, expected: str, wording
) -> None:
    task = finish_task(make_task(CLUSTER, IMAGE), TaskStatus.FAILED, fail_message="no room", aborting=aborting)
    shown = render_cluster_detail(CLUSTER, None, task, ClusterMembership(frozenset(NODES[:nodes_up])))
    assert [node["status"] for node in shown["instances"]].count("200") == nodes_up
    if expected:
        assert expected in shown["failedReason"]["errorMsg"]
        assert shown["failedReason"]["errorMsg"] == wording
    else:
        assert shown["failedReason"] is None


def test_nodes_inherit_status_of_unavailable_cluster() -> None:
    failed = replace(CLUSTER, status=ClusterStatus.UNAVAILABLE, failed_reason="node 1 did not start")
    assert get_node_statuses(failed, None) == ["303"] * 3
    assert get_node_statuses(replace(CLUSTER, status=ClusterStatus.CREATING), None) == ["100"] * 3
    shown = render_cluster_detail(failed, None, None)
    assert shown["failedReason"] == {"errorCode": "CSS.0005", "errorMsg": "node 1 did not start"}
