"""Tests for a floating tag that points to a newer version than the container runs, using the fake engine."""

from pathlib import Path

from tests.support.compose.examples import FAKE, FAKE_NEW, FAKE_OLD, write_fake_node
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.refusals import describe_blockers

_RESTART = ("restart", NAME, "--downtime", "--watch")
_UPGRADE = ("upgrade", NAME, "--to", FAKE_NEW, "--downtime", "--no-rehearse", "--watch")


def test_newly_pulled_image_is_not_started_accidentally(project: SampleProject, tmp_path: Path, wording) -> None:
    write_fake_node(project)
    project.docker.run("tag", f"{FAKE}:{FAKE_OLD}", f"{FAKE}:latest")
    project.write({".env": "VERSION=latest\n"})
    project.start_services()
    project.adopt()
    project.docker.run("tag", f"{FAKE}:{FAKE_NEW}", f"{FAKE}:latest")

    project.run(*_RESTART)  # a restart reuses the container
    assert project.list_versions() == [FAKE_OLD]
    project.assert_refused(f"{FAKE}:latest", *_UPGRADE)
    assert describe_blockers(project) == wording

    remove = f"docker --host unix://{project.docker.home}/docker.sock rm {project.inspect('search')['Id']}"
    (script := tmp_path / "remove.sh").write_text(f"#!/bin/sh\n{remove}\n")
    assert f"{FAKE_NEW} instead of {FAKE_OLD}" in project.run(*_RESTART, "--run", str(script), code=1)
    project.write({".env": f"VERSION={FAKE_OLD}\n"})
    project.run("task", "retry", NAME, "--watch")
    assert project.list_versions() == [FAKE_OLD]

    project.run(*_UPGRADE)
    project.run("task", "rollback", NAME, "--yes", "--no-rehearse", "--watch")
    assert project.list_versions() == [FAKE_OLD]
