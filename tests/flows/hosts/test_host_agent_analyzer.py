"""Tests for the Performance Analyzer agent, whose process has the engine's options but is not an engine."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

ENGINE = "org.opensearch.bootstrap.OpenSearch"
ANALYZER = "org.opensearch.performanceanalyzer.PerformanceAnalyzerApp"
SYSTEMCTL = r"""
case "$*" in
show*)
    printf '%s\n' LoadState=loaded User=root Group=root ActiveState=inactive \
        "ExecStart={ path=$HOST/engine/bin/opensearch ; }" "Environment=OPENSEARCH_PATH_CONF=$HOST/config"
    ;;
*is-active*analyzer*) test -e "$HOST/analyzes" ;;
stop*analyzer*) rm -f "$HOST/analyzes" ;;
start*analyzer*) : >"$HOST/analyzes" ;;
esac
"""
SETUP = """
unit=opensearch.service key=task-1 task=$STATE/tasks/task-1 package=opensearch version=3.4.0 UNITS=$HOST/units
backup >/dev/null
"""


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("systemctl", SYSTEMCTL)
        shell.stub_program("sync", "true")
        shell.stub_program("dpkg-query", "false")
        shell.write("engine/bin/opensearch", "")
        shell.write("engine/lib/opensearch-2.19.4.jar", "")
        shell.write("config/opensearch.yml", "")
        shell.write("units/none", "")
        (shell.directory / "bin/java").symlink_to("/bin/sh")
        yield shell


@contextmanager
def spawn_fake_java(host: AgentShell, main_class: str) -> Iterator[int]:
    """Yield the PID of a process that imitates those started by `bin/opensearch` and `bin/opensearch-cli`."""
    args = [
        f"{host.directory}/bin/java",
        "-c",
        "echo; read _",
        f"-Dopensearch.path.home={host.directory}/engine",
        main_class,
    ]
    with subprocess.Popen(args, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process.pid


@pytest.mark.parametrize(("main_class", "counts"), [(ENGINE, True), (ANALYZER, False)])
def test_only_engine_process_blocks_reboot_and_installation(
    host: AgentShell, main_class: str, counts: bool, wording
) -> None:
    with spawn_fake_java(host, main_class) as pid:
        assert (str(pid) in host.run("running_engines | cut -d ' ' -f 1").split()) is counts
        output = host.run(f"{SETUP} start_installation")
    assert (str(pid) in output.split()) is counts
    assert output.replace(f" {pid}", " <pid>") == wording


@pytest.mark.parametrize("end", ["finish", "start"], ids=["upgrade", "rollback"])
def test_performance_analyzer_is_stopped_during_installation(host: AgentShell, end: str) -> None:
    running_marker = host.write("analyzes", "")
    host.run(f"{SETUP} archive_preflight() {{ :; }}; archive_install() {{ :; }}; run_installation")
    assert not running_marker.exists()
    host.run(f"{SETUP} {end}")
    assert running_marker.exists()
