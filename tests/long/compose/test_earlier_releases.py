"""Tests that restore or delete Compose rollback data saved by an earlier release, using the fake engine."""

import pytest

from tests.support.compose.earlier_release import upgrade_with_earlier_release
from tests.support.compose.examples import DASHBOARDS_SERVICE, FAKE_NEW, FAKE_OLD, start_fake_node
from tests.support.compose.projects import NAME, SampleProject
from tests.support.real_hosts.earlier_releases import COMMITS

pytestmark = [pytest.mark.needs("git"), pytest.mark.parametrize("commit", COMMITS)]


def assert_runs_version(project: SampleProject, version: str) -> None:
    assert (project.list_versions(), project.get_tag("dashboards")) == ([version], version)
    assert project.request("HEAD", "/books").is_success
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()


def test_rollback_data_is_restored_after_old_image_is_deleted(project: SampleProject, commit: str) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE)
    files, image = project.record_files(), project.inspect("search")["Image"]
    upgrade_with_earlier_release(project, commit)
    project.docker.run("rmi", "--force", image)
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert_runs_version(project, FAKE_OLD)
    assert project.request("HEAD", "/newer").status_code == 404
    assert project.record_files() == files


def test_rollback_data_is_finalized(project: SampleProject, commit: str) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE)
    upgrade_with_earlier_release(project, commit)
    project.run("task", "finalize", NAME)
    assert_runs_version(project, FAKE_NEW)
    assert project.request("HEAD", "/newer").is_success
