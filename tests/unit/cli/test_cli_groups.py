"""Tests for `upgrade` with several clusters or with --snapshot, without a server."""

import re
from pathlib import Path

import pytest

from shardlift.cli.connection.session import NO_SERVER_NOTICE

pytestmark = pytest.mark.slow

TO = ("--to", "opensearch:3.4.0")


@pytest.fixture
def two(shardlift):
    """Return a CLI runner whose state directory has the simulated clusters `prod` and `staging`."""
    for name in ("prod", "staging"):
        create_cluster(shardlift, name, "opensearch:2.19.4")
    return shardlift


def create_cluster(shardlift, name: str, image: str) -> None:
    options = ("--image", image, "--driver", "sim", "--data", "1MiB", "--speed", "5000")
    assert shardlift("cluster", "create", name, *options)[0] == 0


def list_tasks(shardlift, name: str) -> list[dict]:
    return shardlift("task", "list", name, "--json")[1]["tasks"]


@pytest.mark.long
def test_clusters_are_snapshotted_and_upgraded_in_argument_order(two, wording) -> None:
    code, group, err = two("upgrade", "staging", "prod", *TO, "--watch", "--json")
    assert (code, group["status"], err.count(NO_SERVER_NOTICE)) == (0, "SUCCESS", 1)
    assert group["summary"]["sentence"] == wording
    assert [(entry["name"], entry["route"]["snapshot"]) for entry in group["clusters"]] == [
        ("staging", True),
        ("prod", True),
    ]
    assert list_tasks(two, "staging")[0]["ended_at"] <= list_tasks(two, "prod")[0]["created_at"]
    for cluster in group["clusters"]:
        (snapshot,) = two("snapshot", "list", cluster["name"], "--json")[1]["snapshots"]
        assert (snapshot["state"], snapshot["version"]) == ("SUCCESS", "2.19.4")
    records = [record for record in two("audit", "list", "--json")[1]["records"] if record["action"] == "route.begin"]
    assert [record["cluster_id"] for record in reversed(records)] == [
        entry["cluster_id"] for entry in group["clusters"]
    ]


@pytest.mark.long
def test_group_upgrade_failure_blocks_later_clusters_until_task_is_retried(two, wording) -> None:
    assert two("fault", "add", "staging", "no-start", "--node", "1", "--times", "1")[0] == 0
    code, out, err = two("upgrade", "staging", "prod", *TO, submit_only=True)
    assert (code, "`shardlift route watch prod`" in err) == (0, True)
    assert out.splitlines()[0] == wording
    assert out.splitlines()[-1] == wording

    code, path, err = two("route", "watch", "prod", "--json")
    assert (code, path["hop"], list_tasks(two, "prod")) == (1, 0, [])
    assert "`shardlift route watch prod`" in err
    assert two("task", "retry", list_tasks(two, "staging")[0]["task_id"])[0] == 0
    code, path, _ = two("route", "watch", "prod", "--json")
    assert (code, path["status"], list_tasks(two, "staging")[0]["status"]) == (0, "SUCCESS", "SUCCESS")


def test_group_upgrade_starts_only_if_all_clusters_pass_checks(two, wording) -> None:
    assert two("fault", "add", "prod", "disk-full", "--node", "1")[0] == 0
    create_cluster(two, "legacy", "opensearch:1.3.20")
    code, error, _ = two("upgrade", "staging", "prod", *TO, "--json")
    assert (code, error["message"]) == (3, wording)
    assert all(finding["subject"].endswith("prod") for finding in error["findings"])
    code, out, err = two("upgrade", "staging", "legacy", *TO)
    assert (code, "--yes" in err, "--reindex" in err) == (3, True, True)
    assert "opensearch:2.19.6" in out
    assert out == wording
    for args, expected in ((["staging"], 2), (["nowhere"], 4), (["prod", "--commands"], 2)):
        assert two("upgrade", "staging", *args, *TO)[0] == expected
    assert two("route", "show", "staging")[0] == 4


def test_check_report_includes_window_gates_and_canary(two, tmp_path: Path, wording) -> None:
    chosen = ("--canary", "--window", "Sat 01:00-05:00 UTC", "--gate", "heap_percent=85")
    code, out, err = two("check", "prod", *TO, *chosen, "--report", str(tmp_path / "plan.html"))
    assert (code, "--gate heap_percent=85 --window" in out) == (0, True), err
    facts = dict(re.findall("<dt>(.*)</dt><dd>(.*)</dd>", (tmp_path / "plan.html").read_text()))
    assert {"OpenSearch 2.19.4", "sat 01:00-05:00 UTC", "heap_percent=85"} <= set(facts.values())
    assert facts["Canary"] == wording


def test_check_report_includes_a_full_cluster_restart(two, tmp_path: Path) -> None:
    two("check", "prod", *TO, "--downtime", "--report", str(tmp_path / "plan.html"))
    assert "<dt>Order</dt><dd>All nodes stop together</dd>" in (tmp_path / "plan.html").read_text()


def test_snapshot_option_satisfies_backup_check(two) -> None:
    assert two("check", "prod", *TO, "--backup-check")[0] == 3
    assert two("check", "prod", *TO, "--backup-check", "--snapshot")[0] == 0
    code, task, _ = two("upgrade", "prod", *TO, "--backup-check", "--snapshot", "--json", submit_only=True)
    assert (code, task["snapshot"]) == (0, True)
    assert two("upgrade", "staging", "prod", *TO)[0] == 5
    code, task, _ = two("task", "watch", "prod", "--json")
    assert (code, task["status"]) == (0, "SUCCESS")
