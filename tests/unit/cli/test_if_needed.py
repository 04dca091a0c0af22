"""Tests for `upgrade --if-needed` and `--until approval`, using simulated clusters without a server."""

from dataclasses import replace

import pytest

from shardlift.cli.display.outcome import TASK_FIELDS
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

pytestmark = pytest.mark.slow

TO = ("--to", "3.4.0")
UPGRADE_IF_NEEDED = ("upgrade", "books", *TO, "--if-needed", "--watch", "--json")
TO_CANARY = ("upgrade", "books", *TO, "--canary", "--watch", "--until", "approval")


@pytest.fixture(autouse=True)
def long_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # so that the lease does not expire on a busy machine


def create_cluster(shardlift, name: str, image: str = "opensearch:2.19.4") -> None:
    options = ("--image", image, "--driver", "sim", "--data", "1MiB", "--indices", "1", "--speed", "5000")
    assert shardlift("cluster", "create", name, *options)[0] == 0


def list_tasks(shardlift, name: str = "books") -> list[dict]:
    return shardlift("task", "list", name, "--json")[1]["tasks"]


def test_second_run_changes_nothing(books) -> None:
    code, first, _ = books(*UPGRADE_IF_NEEDED)
    assert (code, first["changed"], first["status"]) == (0, True, "SUCCESS")
    code, second, _ = books(*UPGRADE_IF_NEEDED)
    assert (code, second) == (0, dict.fromkeys(TASK_FIELDS) | {"changed": False, "status": "SUCCESS"})
    assert len(list_tasks(books)) == 1
    assert books("upgrade", "books", *TO)[0] == 3, "without the option, the exit code is unchanged"


@pytest.mark.parametrize("options", [(), ("--snapshot",)])
def test_attaches_to_running_upgrade_only_if_target_matches(books, options) -> None:
    assert books("upgrade", "books", *TO, *options, submit_only=True)[0] == 0
    assert books("upgrade", "books", "--to", "3.8.0", "--if-needed")[0] == 5
    code, running, _ = books("upgrade", "books", *TO, "--if-needed", "--json", submit_only=True)
    assert (code, running["changed"], running["status"]) == (0, True, "RUNNING")
    code, ended, _ = books(*UPGRADE_IF_NEEDED)
    assert (code, ended["status"], [task["task_id"] for task in list_tasks(books)]) == (
        0,
        "SUCCESS",
        [ended["task_id"]],
    )


def test_canary_can_be_rejected_after_repeated_runs(books) -> None:
    for _ in range(3):
        assert books(*TO_CANARY, "--if-needed")[0] == 0
        assert list_tasks(books)[0]["waits"]["kind"] == "approval"
    assert books("task", "reject", "books", "--watch")[0] == 0


ENDINGS = {
    "failed": [("fault", "add", "books", "step", "--order", "5"), ("upgrade", "books", *TO, "--watch")],
    "failed hop": [
        ("fault", "add", "books", "step", "--order", "5"),
        ("upgrade", "books", *TO, "--via", "3.3.2", "--yes", "--watch"),
    ],
    "being aborted": [TO_CANARY, ("task", "abort", "books")],
    "aborted": [TO_CANARY, ("task", "abort", "books", "--watch")],
    "aborted before its task": [
        ("cluster", "create", "maps", "--image", "2.19.4", "--driver", "sim"),
        ("upgrade", "maps", "books", *TO),
        ("route", "abort", "books"),
    ],
    "rejected": [TO_CANARY, ("task", "reject", "books", "--watch")],
    "rolled back": [
        ("upgrade", "books", *TO, "--downtime", "--watch"),
        ("task", "rollback", "books", "--yes", "--watch"),
    ],
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_unsuccessful_upgrade_is_not_repeated(books, ending: str, wording) -> None:
    for args in ENDINGS[ending]:
        assert books(*args, submit_only="--watch" not in args)[0] in {0, 1}
    before = [(task["task_id"], task["revision"]) for task in list_tasks(books)]
    code, error, _ = books(*UPGRADE_IF_NEEDED)
    assert (code, error["error"], error["message"]) == (3, "refused", wording)
    assert [(task["task_id"], task["revision"]) for task in list_tasks(books)] == before


def test_rollback_blocks_rerun_until_explicit_upgrade(books) -> None:
    for args in (*ENDINGS["rolled back"], ("restart", "books", "--node", "1", "--watch")):
        assert books(*args)[0] == 0
    assert books(*UPGRADE_IF_NEEDED)[0] == 3
    assert books("upgrade", "books", *TO, "--watch")[0] == 0
    assert books(*UPGRADE_IF_NEEDED)[1]["changed"] is False


def test_rerun_does_not_approve_or_resume_task(books) -> None:
    code, task, _ = books(*TO_CANARY, "--json")
    assert (code, task["status"], task["waits"]["kind"]) == (0, "RUNNING", "approval")
    code, task, _ = books(*UPGRADE_IF_NEEDED, "--no-canary", "--timeout", "1s")
    assert (code, task["error"], task["approved"], task["waits"]["kind"]) == (6, "timeout", False, "approval")
    assert (books("task", "pause", "books")[0], books("task", "approve", "books")[0]) == (0, 0)
    code, task, _ = books(*UPGRADE_IF_NEEDED, "--timeout", "2s")
    assert (code, task["paused"], task["status"]) == (6, True, "RUNNING")


def test_missing_node_is_not_treated_as_upgraded(books, wording) -> None:
    assert books(*UPGRADE_IF_NEEDED)[0] == 0
    assert books("fault", "add", "books", "dies", "--node", "2")[0] == 0
    code, error, _ = books(*UPGRADE_IF_NEEDED)
    assert (code, "books-ess-esn-2-1" in error["message"]) == (3, True)
    assert error["message"] == wording


def test_live_node_versions_override_stored_versions(shardlift) -> None:
    members = [RestNode(f"data-{at}", "3.4.0") for at in range(3)]
    cluster = RestCluster(members, http_address="127.0.0.1:9")
    with serve_cluster(cluster) as url:
        assert shardlift("cluster", "adopt", "books", url)[0] == 0
        state = shardlift("upgrade", "books", *TO, "--if-needed", "--by-hand", "--json")[1]
        assert state["changed"] is False
        cluster.members = [replace(members[0], version="2.19.4"), *members[1:]]
        cluster.__post_init__()
        assert shardlift("upgrade", "books", *TO, "--if-needed", "--by-hand", "--json")[1].get("changed") is not False


def test_refuses_unmanaged_node_with_different_version(shardlift) -> None:
    cluster = RestCluster([RestNode(f"data-{at}", "3.4.0") for at in range(3)], http_address="127.0.0.1:9")
    with serve_cluster(cluster) as url:
        assert shardlift("cluster", "adopt", "books", url)[0] == 0
        cluster.members = [*cluster.members, RestNode("data-3", "2.19.4")]
        cluster.__post_init__()
        code, _, error = shardlift("upgrade", "books", *TO, "--if-needed", "--by-hand")
        assert (code, "data-3" in error) == (3, True)


@pytest.mark.long
def test_group_skips_upgraded_clusters_and_waits_for_running_tasks(books) -> None:
    for name in ("maps", "news"):
        create_cluster(books, name)
    assert books(*UPGRADE_IF_NEEDED)[0] == 0
    assert books("upgrade", "maps", *TO, submit_only=True)[0] == 0
    group = ("upgrade", "books", "maps", "news", *TO, "--if-needed", "--json")
    assert (books(*group, submit_only=True)[0], list_tasks(books, "news")) == (5, [])
    code, result, _ = books(*group, "--watch")
    assert (code, result["changed"], result["status"]) == (0, True, "SUCCESS")
    (maps,), (news,) = list_tasks(books, "maps"), list_tasks(books, "news")
    assert (maps["status"], maps["ended_at"] <= news["created_at"], len(list_tasks(books))) == ("SUCCESS", True, 1)
    assert books(*group)[1]["changed"] is False


def test_group_does_not_start_if_one_upgrade_was_aborted(books) -> None:
    create_cluster(books, "maps")
    for args in ENDINGS["aborted"]:
        books(*args)
    assert (books("upgrade", "maps", "books", *TO, "--if-needed")[0], list_tasks(books, "maps")) == (3, [])


@pytest.mark.long
def test_watch_until_approval_exits_at_each_canary_in_upgrade_path(shardlift) -> None:
    create_cluster(shardlift, "books")
    until = ("--watch", "--until", "approval", "--json")
    code, path, _ = shardlift("upgrade", "books", "--via", "3.4.0", "--to", "3.8.0", "--canary", "--yes", *until)
    assert (code, path["hop"], path["blocked_by"] is not None) == (0, 1, True)
    code, second, _ = shardlift("task", "approve", "books", *until)
    assert (code, second["waits"]["kind"], second["task_id"] != path["task_id"]) == (0, "approval", True)
    assert shardlift("task", "watch", "books", *until[1:])[1]["task_id"] == second["task_id"]
    code, last, _ = shardlift("task", "approve", "books", *until)
    assert (code, last["status"]) == (0, "SUCCESS")
    assert shardlift("route", "show", "books", "--json")[1]["status"] == "SUCCESS", (
        "the path must not block later upgrades"
    )


def test_watch_until_approval_exits_at_first_canary_in_group_upgrade(books) -> None:
    create_cluster(books, "maps")
    code, group, _ = books("upgrade", "books", "maps", *TO_CANARY[2:], "--json")
    assert (code, group["status"], group["task_id"]) == (0, "RUNNING", list_tasks(books)[0]["task_id"])
    assert list_tasks(books, "maps") == []


@pytest.mark.parametrize(
    "options",
    [
        ("--until", "approval"),
        ("--timeout", "1h"),
        ("--until", "noon", "--watch"),
        ("--timeout", "soon", "--watch"),
        ("--timeout", "0", "--watch"),
        ("--if-needed", "--commands"),
    ],
)
def test_invalid_options_do_not_start_task(books, options) -> None:
    assert (books("upgrade", "books", *TO, *options)[0], list_tasks(books)) == (2, [])
