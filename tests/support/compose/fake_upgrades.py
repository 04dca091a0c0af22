"""Upgrade and rollback commands for a project with the fake engine, and their expected results."""

from tests.support.compose.examples import (
    FAKE_NEW,
    FAKE_OLD,
)
from tests.support.compose.projects import NAME, SampleProject

UPGRADE = ("upgrade", NAME, "--to", FAKE_NEW, "--downtime", "--no-rehearse")
ROLLBACK = ("task", "rollback", NAME, "--yes", "--no-rehearse")


def assert_running_version(project: SampleProject, version: str) -> None:
    assert project.list_versions() == [version]
    assert project.request("HEAD", "/books").is_success
    assert project.read(".env") == f"VERSION={version}\n"
    assert not (project.directory / "audit/downgrade").exists(), "the old version was started on upgraded data"
    project.assert_compose_up_is_noop()


def assert_restored(project: SampleProject, files: object) -> None:
    assert_running_version(project, FAKE_OLD)
    assert project.record_files() == files
    project.assert_no_leftovers()
