"""Tests for referring to a task by cluster name or ID prefix, without ever selecting the wrong task."""

import pytest

from shardlift.cli.display.task_references import shorten_task_reference

pytestmark = pytest.mark.slow

TO = ("--to", "opensearch:3.4.0")
SIM = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "1MiB", "--speed", "5000")


def test_task_is_resolved_by_cluster_name_or_id_prefix(books, wording) -> None:
    code, _, err = books("task", "show", "books")
    assert (code, err) == (4, wording)
    started = books("upgrade", "books", *TO, "--json", submit_only=True)[1]
    first = started["task_id"]
    for ref in ("books", first[:4], first[:13].upper().replace("-", "_"), first.upper(), started["cluster_id"].upper()):
        assert books("task", "show", ref, "--json")[1]["task_id"] == first
    assert books("task", "show", first[:3])[0] == 4
    assert books("task", "pause", "books", "--json")[1]["paused"] is True
    shown = books("task", "show", first, "--json")[1]
    assert [shorten_task_reference(action["command"], shown) for action in shown["summary"]["actions"]] == [
        "shardlift task resume books"
    ]
    assert first in shown["summary"]["actions"][0]["command"], "the JSON output keeps the ID"

    assert books("task", "abort", "books", "--watch")[0] == 0
    second = books("upgrade", "books", *TO, "--json", submit_only=True)[1]["task_id"]
    assert [books("task", "show", task_ref, "--json")[1]["ref"] for task_ref in (first, second)] == [first, "books"]


def test_retry_selects_failed_task_over_later_restart(books) -> None:
    failed = books(
        "upgrade", "books", *TO, "--gate", "heap_percent=1.5%", "--gate", "on_breach=fail", "--watch", "--json"
    )[1]
    restart = books("restart", "books", "--watch", "--json")[1]
    assert (failed["status"], restart["status"]) == ("FAILED", "SUCCESS")
    assert books("task", "show", "books", "--json")[1]["task_id"] == restart["task_id"]
    assert books("task", "retry", "books", "--json")[1]["task_id"] == failed["task_id"]
    assert books("task", "show", "books", "--json")[1]["task_id"] == failed["task_id"], "this task is now running"


def test_ambiguous_reference_is_rejected_and_lists_matches(books) -> None:
    own_task = books("upgrade", "books", *TO, "--json", submit_only=True)[1]
    while not own_task["task_id"][0].isalpha():  # a cluster name must start with a letter
        books("task", "abort", "books", "--watch")
        own_task = books("upgrade", "books", *TO, "--json", submit_only=True)[1]
    name = own_task["task_id"][:8]
    assert books("cluster", "create", name, *SIM)[0] == 0
    other = books("restart", name, "--json")[1]["task_id"]
    code, _, err = books("task", "abort", name)
    assert (code, own_task["task_id"] in err, other in err) == (2, True, True)
    assert books("task", "show", other, "--json")[1]["ref"] == other

    assert books("project", "create", "two")[0] == 0
    twin = books("cluster", "create", "books", *SIM, "--project", "two", "--json")[1]["cluster_id"]
    code, _, err = books("task", "abort", "books")
    assert (code, twin in err, own_task["cluster_id"] in err) == (2, True, True)
    shown = books("task", "show", own_task["task_id"], "--json")[1]
    assert (shown["ref"], shown["aborting"]) == (own_task["task_id"], False)


def test_misspelled_name_is_suggested_but_not_resolved(books) -> None:
    for args in (("cluster", "show", "Books"), ("task", "pause", "boks"), ("upgrade", "book", *TO)):
        code, error, _ = books(*args, "--json")
        assert (code, "books" in error["remedy"]) == (4, True)
    assert "books" not in books("cluster", "show", "mail")[2]
