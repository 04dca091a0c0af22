"""Tests that the examples on the "Scripting" page upgrade a simulated cluster without a server.

`tests/long/hosts/test_automation.py` runs them on real hosts, including the comparison and systemd.
"""

import re
from pathlib import Path

import pytest

from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.scripting_examples import list_jobs, list_units, run_playbook, run_script, write_queries


def get_versions(books) -> list[str]:
    return sorted(node["version"] for node in books("cluster", "show", "books", "--json")[1]["nodes"])


def test_pipeline_stops_at_canary_and_jobs_can_be_retried(books, fast_home: Path, tmp_path: Path) -> None:
    jobs = list_jobs()
    write_queries(tmp_path)
    assert list(jobs) == ["check", "compare", "canary", "approve", "finish"]
    run_script(jobs["check"], fast_home, tmp_path)
    assert (tmp_path / "check.html").exists()
    refused = run_script(f"{jobs['compare']} --json || true", fast_home, tmp_path)
    assert '"field": "cluster"' in refused, "its options are valid, but a simulated cluster has no hosts"
    for _ in range(2):
        assert "The last usable snapshot, before-" in run_script(jobs["canary"], fast_home, tmp_path)
        assert get_versions(books) == ["2.19.4", "2.19.4", "3.4.0"]
    run_script(jobs["approve"], fast_home, tmp_path)
    for _ in range(2):
        run_script(jobs["finish"], fast_home, tmp_path)
        assert get_versions(books) == ["3.4.0"] * 3
    assert books("task", "list", "books", "--json")[1]["total"] == 1


def test_playbook_reports_changed_only_on_first_run(books, fast_home: Path, tmp_path: Path) -> None:
    assert run_playbook(fast_home, tmp_path) == {"ok": 1, "changed": 1, "failed": 0}
    assert get_versions(books) == ["3.4.0"] * 3
    assert run_playbook(fast_home, tmp_path) == {"ok": 1, "changed": 0, "failed": 0}


def test_scheduled_upgrade_command_is_idempotent(books, fast_home: Path, tmp_path: Path) -> None:
    service, _ = list_units().values()
    (command,) = re.findall(r"(?m)^ExecStart=\S*/(shardlift .*)", service)
    for _ in range(2):
        run_script(command, fast_home, tmp_path)
    assert {version[0] for version in get_versions(books)} == {"3"}
    assert books("task", "list", "books", "--json")[1]["total"] == 1


@pytest.mark.parametrize("options", [(), ("--no-snapshot",)])
def test_status_reports_upgrade_that_nothing_runs(books, options: tuple[str, ...]) -> None:
    upgrade = ("upgrade", "books", "--to", "3.4", *options)
    assert books(*upgrade, submit_only=True)[0] == 0
    assert books("status", "books", "--json")[1]["interrupted"] is True
    assert books(*upgrade, "--if-needed", "--watch")[0] == 0
    assert books("status", "books", "--json")[1]["interrupted"] is False
    assert get_versions(books) == ["3.4.0"] * 3


@pytest.mark.parametrize(("target", "state"), [("3.4", "needs_operator"), ("2.19.5", "ok")])
def test_summary_state_of_successful_check_predicts_failed_start(shardlift, target: str, state: str) -> None:
    """OpenSearch 3 does not start with the JVM options of OpenSearch 2."""
    with serve_cluster(RestCluster([RestNode(f"data-{number}") for number in range(3)])) as url:
        code, report, _ = shardlift("check", url, "--to", target, "--json")
    assert (code, report["ok"], report["summary"]["state"]) == (0, True, state)
    assert ("jvm.options" in str(report["summary"]["steps"])) == (state == "needs_operator")
