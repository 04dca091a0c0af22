"""Tests for the snapshot commands on a simulated cluster. The API tests are in test_css_snapshots.py."""

import json
import re
from pathlib import Path

import pytest

from shardlift.cli.commands import snapshots

pytestmark = pytest.mark.slow


def test_create_list_and_delete_snapshot(books, wording) -> None:
    code, out, _ = books("check", "books", "--to", "opensearch:3.4.0", "--backup-check")
    assert code == 3
    assert "      shardlift snapshot create books" in out.splitlines()
    assert books("snapshot", "list", "books")[2] == wording
    code, snapshot, _ = books("snapshot", "create", "books", "--name", "before", "--json")
    assert (code, snapshot["state"], snapshot["failed_shards"], len(snapshot["indices"])) == (0, "SUCCESS", 0, 5)
    assert books("check", "books", "--to", "opensearch:3.4.0", "--backup-check")[0] == 0
    assert books("snapshot", "create", "books", "--no-wait", "--indices", "index-1, data*")[0] == 0
    code, listed, _ = books("snapshot", "list", "books", "--json")
    assert (code, listed["total"], listed["snapshots"][1]) == (0, 2, snapshot)
    assert "before" in books("snapshot", "list", "books")[1]
    assert " UTC" in books("snapshot", "list", "books")[1]
    assert "2.19.4" in books("snapshot", "list", "books")[1]
    assert [books("snapshot", "delete", "books", "before")[0] for _ in range(2)] == [0, 4]
    assert books("snapshot", "create", "books", "--name", "Before")[0] == 2
    code, _, err = books("snapshot", "create", "books", "--name", "nothing", "--indices", "data*, logs-*")
    assert (code, "data*,logs-*" in err) == (2, True)
    assert err == wording
    assert books("snapshot", "create", "films")[0] == 4


def test_snapshot_list_shows_restore_status(books, monkeypatch, wording) -> None:
    restore = ("snapshot", "restore", "books", "before", "--indices", "index-1,index-2")
    assert books("snapshot", "create", "books", "--name", "before")[0] == 0
    code, _, err = books(*restore)
    assert (code, "index-1" in err) == (3, True)
    assert err == wording
    code, out, _ = books(*restore, "--rename", "old-*")
    assert (code, out.splitlines()[0]) == (0, wording)
    assert "old-index-1, old-index-2" in out
    code, started, _ = books(*restore, "--rename", "*-again", "--no-wait", "--json")
    assert (code, started["status"], started["indices"]["index-2"]) == (0, "RUNNING", "index-2-again")
    assert re.search(r"\b4 indices\b.*\bbefore\b", books("snapshot", "list", "books")[1])

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(snapshots, "wait_for_restore", interrupt)
    code, _, err = books(*restore, "--rename", "third-*")
    assert (code, err.splitlines()[-1]) == (130, wording)
    (restore_status,) = books("snapshot", "list", "books", "--json")[1]["restores"]
    assert len(restore_status["indices"]) == 6


def test_noninteractive_index_replacement_requires_yes_flag(books, wording) -> None:
    restore = ("snapshot", "restore", "books", "before", "--indices", "index-1", "--replace")
    assert books("snapshot", "create", "books", "--name", "before")[0] == 0
    code, _, err = books(*restore)
    assert (code, "index-1" in err, "--yes" in err) == (2, True, True)
    assert err == wording
    code, result, _ = books(*restore, "--yes", "--json")
    assert (code, result["status"], result["replaced"]) == (0, "SUCCESS", ["index-1"])
    assert result["safety_snapshot"] in books("snapshot", "list", "books")[1]


def test_replacement_has_one_audit_record(books) -> None:
    assert books("snapshot", "create", "books", "--name", "before")[0] == 0
    assert books("snapshot", "restore", "books", "before", "--indices", "index-1", "--replace", "--yes")[0] == 0
    records = books("audit", "list", "--json")[1]["records"]
    assert [record["outcome"] for record in records if record["action"] == "snapshot.restore"] == ["accepted"]


def _change_simulation(state_dir: Path, **state: bool) -> None:
    (file,) = (state_dir / "sim").glob("*.json")
    text = file.read_text()
    for name, value in state.items():
        text, count = re.subn(rf'(?<="{name}":) ?(true|false)', json.dumps(value), text)
        assert count == 1
    file.write_text(text)


def test_exit_code_is_nonzero_only_if_repository_verification_fails(books, fast_home: Path) -> None:
    _change_simulation(fast_home, may_verify=False, repository_shared=False)
    code, snapshot, err = books("snapshot", "create", "books", "--name", "first", "--json")
    assert (code, snapshot["verification"], "cluster:admin/repository/verify" in err) == (0, "unverified", True)
    _change_simulation(fast_home, may_verify=True)
    assert books("snapshot", "create", "books", "--name", "second")[0] == 3
    assert "failed verification" in books("snapshot", "list", "books")[1]
    assert books("check", "books", "--to", "opensearch:3.4.0")[0] == 3
    code, report, _ = books("check", "books", "--to", "opensearch:3.4.0", "--no-snapshot", "--json")
    assert (code, report["snapshots"]["failed_repositories"]) == (0, ["shardlift"])


def test_snapshot_right_after_a_simulated_upgrade_is_not_marked(books) -> None:
    assert books("upgrade", "books", "--to", "opensearch:3.4.0", "--watch")[0] == 0
    assert books("snapshot", "create", "books", "--json")[1]["required_version"] == ""


def test_snapshot_of_mixed_cluster_is_marked(books) -> None:
    assert books("snapshot", "create", "books", "--name", "before")[0] == 0
    assert "needs" not in books("snapshot", "list", "books")[1]
    assert books("fault", "add", "books", "step", "--order", "1", "--node", "3")[0] == 0
    assert books("upgrade", "books", "--to", "opensearch:3.4.0", "--no-snapshot", "--watch")[0] == 1
    code, out, _ = books("snapshot", "create", "books", "--name", "mixed")
    assert (code, "needs version 3.4.0" in out) == (0, True)
    assert books("snapshot", "list", "books")[1].count("needs 3.4.0") == 1
    listed = books("snapshot", "list", "books", "--json")[1]["snapshots"]
    assert [(entry["version"], entry["required_version"]) for entry in listed] == [("2.19.4", "3.4.0"), ("2.19.4", "")]
    coverage = books("check", "books", "--to", "opensearch:3.4.0", "--json")[1]["snapshots"]
    assert (coverage["old_version"], coverage["oldest_at"]) == ("2.19.4", listed[1]["started_at"])


def test_simulated_cluster_accepts_an_exclusion(books) -> None:
    snapshot = books("snapshot", "create", "books", "--indices", "*,-index-2", "--json")[1]
    assert snapshot["indices"] == ["index-1", "index-3", "index-4", "index-5"]
