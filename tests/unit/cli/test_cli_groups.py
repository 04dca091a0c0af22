"""Tests for `upgrade` with several clusters or with --snapshot, without a server."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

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


def test_clusters_are_snapshotted_and_upgraded_in_argument_order(two) -> None:
    code, group, err = two("upgrade", "staging", "prod", *TO, "--snapshot", "--watch", "--json")
    assert (code, group["status"], err.count("runs the task itself")) == (0, "SUCCESS", 1)
    assert group["summary"]["sentence"] == "Both clusters are upgraded to OpenSearch 3.4.0"
    assert [(one["name"], one["route"]["snapshot"]) for one in group["clusters"]] == [("staging", True), ("prod", True)]
    assert list_tasks(two, "staging")[0]["ended_at"] <= list_tasks(two, "prod")[0]["created_at"]
    for one in group["clusters"]:
        (snapshot,) = two("snapshot", "list", one["name"], "--json")[1]["snapshots"]
        assert snapshot["name"] == f"before-{one['route']['route_id'][:8]}"
    records = [one for one in two("audit", "list", "--json")[1]["records"] if one["action"] == "route.begin"]
    assert [one["cluster_id"] for one in reversed(records)] == [one["cluster_id"] for one in group["clusters"]]


def test_failure_blocks_later_clusters_until_retry_and_watch(two) -> None:
    assert two("fault", "add", "staging", "no-start", "--node", "1", "--times", "1")[0] == 0
    code, out, err = two("upgrade", "staging", "prod", *TO)
    assert (code, "`shardlift route watch prod`" in err) == (0, True)
    assert out.splitlines()[0] == "◆ No process is running the upgrade of staging."
    assert out.splitlines()[-1].split() == ["◷", "prod", "Starts", "after", "staging"]

    code, path, err = two("route", "watch", "prod", "--json")
    assert (code, path["hop"], list_tasks(two, "prod")) == (1, 0, [])
    assert "`shardlift route watch prod`" in err
    assert two("task", "retry", list_tasks(two, "staging")[0]["task_id"])[0] == 0
    code, path, _ = two("route", "watch", "prod", "--json")
    assert (code, path["status"], list_tasks(two, "staging")[0]["status"]) == (0, "SUCCESS", "SUCCESS")


def test_group_upgrade_starts_only_if_all_clusters_pass_checks(two) -> None:
    assert two("fault", "add", "prod", "disk-full", "--node", "1")[0] == 0
    create_cluster(two, "legacy", "opensearch:1.3.20")
    code, error, _ = two("upgrade", "staging", "prod", *TO, "--json")
    assert (code, error["message"]) == (3, "no upgrade was started, because prod cannot be upgraded now")
    assert all(one["subject"].endswith("prod") for one in error["findings"])
    code, out, err = two("upgrade", "staging", "legacy", *TO)
    assert (code, "add --yes" in err, "with --reindex" in err) == (3, True, True)
    assert "It takes 2 hops, through opensearch:2.19.6; 5 indices must be rebuilt between hops." in out
    assert "2 clusters have no complete snapshot" in out
    for args, expected in ((["staging"], 2), (["nowhere"], 4), (["prod", "--commands"], 2)):
        assert two("upgrade", "staging", *args, *TO)[0] == expected
    assert two("route", "show", "staging")[0] == 4


def test_check_report_includes_window_gates_and_canary(two, tmp_path: Path) -> None:
    chosen = ("--canary", "--window", "Sat 01:00-05:00 UTC", "--gate", "heap_percent=85")
    code, out, err = two("check", "prod", *TO, *chosen, "--report", str(tmp_path / "plan.html"))
    assert (code, "--gate heap_percent=85 --window" in out) == (0, True), err
    facts = dict(re.findall("<dt>(.*)</dt><dd>(.*)</dd>", (tmp_path / "plan.html").read_text()))
    assert [facts[name] for name in ("Version", "Maintenance window", "Gates")] == [
        "OpenSearch 2.19.4", "sat 01:00-05:00 UTC", "heap_percent=85"
    ]  # fmt: skip
    assert facts["Canary"].endswith("-1 goes first, and waits for approval")


def test_snapshot_option_satisfies_backup_check(two) -> None:
    assert two("check", "prod", *TO, "--backup-check")[0] == 3
    assert two("check", "prod", *TO, "--backup-check", "--snapshot")[0] == 0
    code, path, _ = two("upgrade", "prod", *TO, "--backup-check", "--snapshot", "--json")
    assert (code, path["snapshot"], path["hop"]) == (0, True, 0)
    assert two("upgrade", "staging", "prod", *TO)[0] == 5
    code, path, _ = two("route", "watch", "prod", "--json")
    assert (code, path["status"]) == (0, "SUCCESS")
