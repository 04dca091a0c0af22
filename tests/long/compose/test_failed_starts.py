"""Tests that a container failure is diagnosed from its most recent exit, even if it has restarted since."""

import asyncio

import pytest

from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.last_start import explain_container_exit
from shardlift.hosts.compose.services import Services
from shardlift.hosts.local.local_host import LocalHost
from shardlift.model.access import ComposeProject
from tests.support.compose.images import HELPER, build_helper, build_minimal_engine
from tests.support.compose.projects import SampleProject
from tests.support.compose.vendor_projects import EIGHT, ELASTICSEARCH, SEVEN

STALE = "echo 'java.lang.IllegalStateException: of an earlier run'; exit 1"
KILLED = "sh -c 'kill -s KILL $$' 2>/dev/null; exit $?"
# Each case: restart policy, script of the first run, script of later runs, state to wait for, expected cause.
CASES = {
    "silent after a failure": ("on-failure:1", STALE, "exit 78", "exited", "exited with code 78"),
    "killed after a failure": ("on-failure:1", STALE, KILLED, "exited", "killed with SIGKILL"),
    "running again": ("always", "echo no room for $ADMIN_PASSWORD; exit 1", "sleep 600", "running", "no room for"),
    "running again after a kill": ("always", KILLED, "sleep 600", "running", "killed with SIGKILL"),
}


@pytest.mark.parametrize("case", CASES)
async def test_failure_cause_comes_from_most_recent_exit(project: SampleProject, case: str) -> None:
    policy, first, later, status, cause = CASES[case]
    build_helper(project.docker)
    script = f"if test -e /ran; then {later}; else touch /ran; {first}; fi"
    options = ("--detach", "--network=none", f"--restart={policy}", "--env=ADMIN_PASSWORD=hunter2secret")
    started = project.docker.run("run", *options, HELPER, "sh", "-c", script).strip()
    docker = Docker(LocalHost(), ComposeProject(str(project.directory)))
    try:
        while True:
            (container,) = await docker.list_containers(f"id={started}")
            if container.restart_count and container.status == status:
                break
            await asyncio.sleep(0.2)
        explained = await explain_container_exit(Services(docker, str(project.home), HELPER), container)
    finally:
        project.docker.run("rm", "--force", started)
    assert cause in explained
    assert "hunter2secret" not in explained


@pytest.mark.parametrize(
    ("version", "option", "cause"),
    [
        (SEVEN, "--env=ES_SETTING_NO_SUCH__NAME=1", "unknown setting [no.such_name]"),
        (EIGHT, "--env=ES_SETTING_NO_SUCH__NAME=1", "unknown setting [no.such_name]"),
        (EIGHT, "--volume=data:/usr/share/elasticsearch/data:ro", "Read-only file system"),
    ],
    ids=["7", "8", "read-only"],
)
async def test_failure_cause_is_extracted_from_json_log(
    project: SampleProject, version: str, option: str, cause: str
) -> None:
    build_minimal_engine(project.docker, f"elasticsearch:{version}")
    variables = ("--env=xpack.security.enabled=false", "--env=ES_JAVA_OPTS=-Xms256m -Xmx256m -XX:TieredStopAtLevel=1")
    log = project.docker.run("run", "--name=failing", option, *variables, f"{ELASTICSEARCH}:{version}", check=False)
    assert '"message":' in log, log
    docker = Docker(LocalHost(), ComposeProject(str(project.directory)))
    (container,) = await docker.list_containers("name=failing")

    assert cause in await explain_container_exit(Services(docker, str(project.home), HELPER), container), log
