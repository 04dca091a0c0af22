"""Tests for the output of `shardlift audit`."""

from collections.abc import Callable
from typing import Any


def test_audit_record_includes_project_id(books: Callable[..., tuple[int, Any, str]]) -> None:
    project = books("project", "list", "--json")[1]["projects"][0]["project_id"]
    record = books("audit", "list", "--json")[1]["records"][0]
    assert (record["project_id"], record["signin"]) == (project, False)
