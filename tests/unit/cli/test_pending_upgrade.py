"""Tests that a cluster name resolves to its pending upgrade, even before that upgrade has a task."""

import pytest

from shardlift.cli.display.outcome import TASK_FIELDS
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.clusters.state_file import backdate_indices_on_disk

pytestmark = pytest.mark.slow

TO = ("--to", "3.4.0")
SIM = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "1MiB", "--speed", "5000")


@pytest.fixture(autouse=True)
def long_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # so that the lease does not expire on a busy machine


@pytest.fixture
def restarted(books) -> str:
    """Run a successful restart and return its task ID."""
    return books("restart", "books", "--node", "2", "--watch", "--json")[1]["task_id"]


@pytest.fixture
def pending(books, fast_home) -> tuple[str, ...]:
    """The arguments of an upgrade that starts with a rebuild, and so has no task at first."""
    backdate_indices_on_disk(fast_home)
    return ("upgrade", "books", *TO, "--reindex", "--yes")


@pytest.mark.long
def test_task_watch_prefers_pending_upgrade_to_finished_restart(books, restarted: str, pending) -> None:
    code, path, _ = books(*pending, "--json", submit_only=True)
    assert (code, path["status"], [path[name] for name in TASK_FIELDS if name != "status"]) == (
        0,
        "RUNNING",
        [None] * 7,
    )
    shown = books("task", "show", "books", "--json")[1]
    assert (shown["task_id"], shown["pending_upgrade"]["route_id"]) == (restarted, path["route_id"])
    for view in (("task", "show", "books"), ("status", "books")):
        assert "pending" in books(*view)[1]
    assert books("task", "watch", restarted, "--json")[1]["kind"] == "REBOOTING", "an ID selects exactly that task"

    code, task, _ = books("task", "watch", "books", "--json")
    assert (code, task["kind"], task["status"]) == (0, "UPGRADING", "SUCCESS")
    assert books("task", "show", "books", "--json")[1]["pending_upgrade"] is None
    assert books("route", "show", "books", "--json")[1]["status"] == "SUCCESS"


def test_task_watch_fails_if_pending_upgrade_is_blocked_or_aborted(books, restarted: str, pending) -> None:
    assert books(*pending, submit_only=True)[0] == 0
    assert books("fault", "add", "books", "disk-full", "--node", "1")[0] == 0
    code, blocked, _ = books("task", "watch", "books", "--json")
    assert (code, blocked["task_id"], blocked["waits"]["kind"]) == (1, None, "hop_blocked")
    assert books("route", "abort", "books")[0] == 0
    code, aborted, _ = books("task", "watch", "books", "--json")
    assert (code, aborted["task_id"], aborted["status"]) == (1, None, "ABORTED")
    assert books("fault", "clear", "books", "--all")[0] == 0
    later = books("restart", "books", "--node", "1", "--watch", "--json")[1]["task_id"]
    assert books("task", "watch", "books", "--json")[1]["task_id"] == later != restarted


@pytest.mark.long
def test_task_watch_exits_after_each_upgrade_in_upgrade_path(books, pending) -> None:
    assert books(*pending, "--via", "3.3.2", submit_only=True)[0] == 0
    code, error, _ = books("task", "show", "books", "--json")
    assert (code, error["commands"]) == (4, ["shardlift task watch books"])
    for hops in (1, 2):
        code, task, _ = books("task", "watch", "books", "--json")
        path = books("route", "show", "books", "--json")[1]
        assert (code, path["hop"], path["hops"][hops - 1]["task_id"]) == (0, hops, task["task_id"])


@pytest.mark.long
def test_task_watch_runs_earlier_clusters_in_group_first(books) -> None:
    assert books("cluster", "create", "maps", *SIM)[0] == 0
    assert books("upgrade", "books", "maps", *TO, submit_only=True)[0] == 0
    code, task, _ = books("task", "watch", "maps", "--json")
    assert (code, task["cluster_name"], task["status"]) == (0, "maps", "SUCCESS")


@pytest.mark.long_cases("options2", "options3")
@pytest.mark.parametrize("options", [(), ("--no-snapshot",), ("--via", "3.3.2", "--yes"), ("maps",)])
def test_upgrade_json_always_has_documented_fields(books, options) -> None:
    assert books("cluster", "create", "maps", *SIM)[0] == 0
    code, result, _ = books("upgrade", "books", *options, *TO, "--watch", "--json")
    task = books("task", "show", "maps" if "maps" in options else "books", "--json")[1]
    assert (code, {name: result[name] for name in TASK_FIELDS}) == (0, {name: task[name] for name in TASK_FIELDS})


def test_upgrade_path_starts_from_live_node_version(shardlift) -> None:
    cluster = RestCluster([RestNode(f"data-{at}", "1.3.20") for at in range(3)], http_address="127.0.0.1:9")
    with serve_cluster(cluster) as url:
        assert shardlift("cluster", "adopt", "books", url)[0] == 0
        cluster.members = [RestNode(f"data-{at}", "2.19.4") for at in range(3)]
        cluster.__post_init__()
        assert shardlift("check", "books", *TO, "--json")[1]["route"] is None
        hops = shardlift("check", "books", "--via", "3.3.2", *TO, "--json")[1]["route"]["hops"]
        assert [hop["from"] for hop in hops] == ["opensearch:2.19.4", "opensearch:3.3.2"]
        code, task, _ = shardlift("upgrade", "books", *TO, "--by-hand", "--yes", "--json", submit_only=True)
        assert (code, task["kind"], shardlift("route", "show", "books")[0]) == (0, "UPGRADING", 4)
