"""Tests that the examples on the "Scripting" page upgrade a simulated cluster without a server.

`tests/long/hosts/test_automation.py` runs them on real hosts, including the comparison and systemd.
"""

from __future__ import annotations

import re
from pathlib import Path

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
        assert "The last usable snapshot is" in run_script(jobs["canary"], fast_home, tmp_path)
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
