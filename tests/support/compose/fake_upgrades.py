"""Upgrade and rollback commands for a project with the fake engine, and their expected results."""

from __future__ import annotations

from tests.support.compose.examples import (
    FAKE_NEW,
    FAKE_OLD,
)
from tests.support.compose.projects import NAME, Project

UPGRADE = ("upgrade", NAME, "--to", FAKE_NEW, "--downtime", "--no-rehearse")
ROLLBACK = ("task", "rollback", NAME, "--yes", "--no-rehearse")


def assert_runs(project: Project, version: str) -> None:
    assert project.list_versions() == [version]
    assert project.call("HEAD", "/books").is_success
    assert project.read(".env") == f"VERSION={version}\n"
    assert not (project.directory / "audit/downgrade").exists(), "the old version was started on upgraded data"
    project.assert_up_changes_nothing()


def assert_restored(project: Project, files: object) -> None:
    assert_runs(project, FAKE_OLD)
    assert project.record_files() == files
    project.assert_nothing_left()
