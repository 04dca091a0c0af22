"""The rehearsal of a restart, in a Compose project with a real engine."""

from tests.support.compose.examples import start_opensearch
from tests.support.compose.projects import NAME, SampleProject
from tests.support.engine.secured import UPGRADE_ACCOUNT

_RESTART = ("restart", NAME, "--downtime", "--watch")
_CONFIG = "/usr/share/opensearch/config"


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


def test_unreadable_file_blocks_restart_only_if_the_engine_opens_it(project: SampleProject) -> None:
    start_opensearch(project, "data")
    project.replace("  data:\n", "  data:\n  config:\n")
    project.replace("      - data:", f"      - config:{_CONFIG}\n      - data:")
    project.start_services()
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    started = project.list_start_times()
    options = f"{_CONFIG}/jvm.options.d/private.options"

    project.run_compose("exec", "--user=0", "search", "install", "-m", "600", "/dev/null", options)
    assert f"AccessDeniedException: {options}" in project.run(*_RESTART, code=3)
    assert project.list_start_times() == started

    project.run_compose("exec", "--user=0", "search", "mv", options, f"{_CONFIG}/opensearch.yml.before-the-edit")
    assert "Rehearsal: passed on 1 node" in project.run(*_RESTART)
    project.assert_no_leftovers()
