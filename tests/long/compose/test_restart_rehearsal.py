"""The rehearsal of a restart, in a Compose project with a real engine."""

from __future__ import annotations

from tests.support.compose.examples import start_opensearch
from tests.support.compose.projects import NAME, SampleProject
from tests.support.engine.secured import UPGRADE_ACCOUNT

_RESTART = ("restart", NAME, "--downtime", "--watch")


def test_misspelled_setting_blocks_restart_before_container_stops(project: SampleProject) -> None:
    start_opensearch(project, "data")
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    started = project.list_start_times()

    project.write({"opensearch.yml": project.read("opensearch.yml") + "http.max_content_lenght: 200mb\n"})
    assert "unknown setting [http.max_content_lenght]" in " ".join(project.run(*_RESTART, code=3).split())
    assert project.list_start_times() == started

    project.replace("lenght", "length", "opensearch.yml")
    assert "could not verify" not in project.run(*_RESTART)
    assert project.list_start_times() != started
    project.assert_no_leftovers()
