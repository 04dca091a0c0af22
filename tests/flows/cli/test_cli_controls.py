"""The `task` commands control an upgrade in every state, without a server."""

import sqlite3
from contextlib import closing

import pytest

from shardlift.cli.connection.in_process import InProcessConnection
from shardlift.cli.connection.session import Session
from tests.support.clusters.state_file import backdate_indices_on_disk

pytestmark = pytest.mark.slow
NEW = "opensearch:3.4.0"


def age_snapshots(home) -> None:
    with closing(sqlite3.connect(home / "shardlift.db")) as connection, connection:
        connection.execute("UPDATE snapshot_request SET created_at = datetime(created_at, '-2 hours')")


def start_old_canary(books, home) -> None:
    assert books("upgrade", "books", "--to", NEW, "--canary")[0] == 0
    age_snapshots(home)


def test_steps_that_keep_a_canary_work_with_an_old_snapshot(books, fast_home) -> None:
    start_old_canary(books, fast_home)
    assert [books("task", step, "books")[0] for step in ("pause", "approve", "abort")] == [0, 0, 0]
    task = books("task", "show", "books", "--json")[1]
    assert (task["status"], task["nodes_completed"]) == ("PARTIAL_FAILED", 1)


def test_pending_approval_is_not_called_approved_and_refuses_an_abort(books, fast_home) -> None:
    start_old_canary(books, fast_home)
    _, answer, _ = books("task", "approve", "books")
    assert "The approval is pending" in answer
    assert "Approved" not in answer
    code, _, refusal = books("task", "abort", "books")
    assert (code, "task reject" in refusal, "task approve" in refusal) == (3, True, True)


def test_pause_of_a_queued_cluster_holds_its_group_and_any_member_resumes_it(books) -> None:
    books("cluster", "create", "prod", "--driver", "sim", "--image", "opensearch:2.19.4", "--speed", "2000")
    books("upgrade", "books", "prod", "--to", NEW, "--canary")
    assert "Pause accepted for the whole group: books, prod." in books("task", "pause", "prod")[1]
    assert books("task", "show", "books", "--json")[1]["paused"]
    assert "prod is paused before its upgrade" in books("status", "prod")[1]
    books("task", "resume", "books")
    assert not books("route", "show", "prod", "--json")[1]["paused"]


def test_policy_of_a_queued_cluster_changes_only_that_cluster(books) -> None:
    books("cluster", "create", "prod", "--driver", "sim", "--image", "opensearch:2.19.4", "--speed", "2000")
    books("upgrade", "books", "prod", "--to", NEW, "--canary")
    assert books("task", "policy", "prod", "--window", "sun 03:00-04:00")[0] == 0
    windows = [books("route", "show", name, "--json")[1]["policy"]["windows"] for name in ("books", "prod")]
    assert windows == [[], ["sun 03:00-04:00 UTC"]]


def test_paused_rebuild_is_finished_by_a_resume_that_watches(books, fast_home) -> None:
    backdate_indices_on_disk(fast_home)
    with closing(InProcessConnection()) as connection:  # its event loop ends with the request
        Session(connection).get_client().post("clusters", "books", "reindex", body={"image": NEW})
    assert books("task", "pause", "books", "--json")[1]["target"] == "reindex"
    code, _, errors = books("task", "resume", "books", "--watch")
    assert (code, "Finished the rebuild of books" in errors) == (0, True), errors
