"""Tests that restore or delete Compose rollback data saved by an earlier release, using the fake engine."""

from __future__ import annotations

import pytest

from tests.support.compose.earlier_release import COMMITS, upgrade_with_earlier_release
from tests.support.compose.examples import DASHBOARDS_SERVICE, FAKE_NEW, FAKE_OLD, start_fake_node
from tests.support.compose.projects import NAME, Project

pytestmark = [pytest.mark.needs("git"), pytest.mark.parametrize("commit", COMMITS)]


def assert_runs(project: Project, version: str) -> None:
    assert (project.list_versions(), project.get_tag("dashboards")) == ([version], version)
    assert project.call("HEAD", "/books").is_success
    project.assert_up_changes_nothing()
    project.assert_nothing_left()


def test_rollback_data_is_restored_after_the_old_image_was_deleted(project: Project, commit: str) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE)
    files, image = project.record_files(), project.inspect("search")["Image"]
    upgrade_with_earlier_release(project, commit)
    project.docker.run("rmi", "--force", image)
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert_runs(project, FAKE_OLD)
    assert project.call("HEAD", "/newer").status_code == 404
    assert project.record_files() == files


def test_rollback_data_is_finalized(project: Project, commit: str) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE)
    upgrade_with_earlier_release(project, commit)
    project.run("task", "finalize", NAME)
    assert_runs(project, FAKE_NEW)
    assert project.call("HEAD", "/newer").is_success
