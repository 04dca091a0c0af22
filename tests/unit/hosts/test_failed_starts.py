"""Tests for diagnosing a failed systemd unit start from the host's logs.

The data is the agent's output on a Debian 12 host with systemd 252, running OpenSearch 2.19.4 and Elasticsearch 8.19.0.
The failures were produced in sequence, so each journal and log also contains the earlier failures.
"""

import json
import lzma
from collections.abc import Sequence
from functools import cache
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.compatibility import AGENT, PROTOCOL
from shardlift.hosts.agent.last_start import explain_sandbox_failure, explain_unit_failure
from shardlift.hosts.agent.node import AgentResponse
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.protocol import CompletedCommand
from tests.support.fake_hosts.agent_shell import open_agent_shell

PASSWORD = "hunter2secret"  # appears in the invalid line of the opensearch-yaml case
CAUSES = {
    "opensearch-jvm-option": "Unrecognized VM option 'UseConcMarkSweepGC'",
    "opensearch-heap": "insufficient memory for the Java Runtime Environment",
    "opensearch-heap-order": "Initial heap size set to a larger value",
    "opensearch-agent": "/opt/apm/agent.jar",
    "opensearch-metaspace": "OutOfMemoryError: Metaspace",
    "opensearch-segv": "SIGSEGV",
    "opensearch-java-home": "could not find java in OPENSEARCH_JAVA_HOME at /opt/jdk-11",
    "opensearch-bad-setting": "unknown setting [path.dta]",
    "opensearch-unreadable": "AccessDeniedException: /etc/opensearch/opensearch.yml",
    "opensearch-yaml": "line 5, column 16",
    "opensearch-bootstrap": "the default discovery settings are unsuitable",
    "opensearch-port": "Address already in use (Failed to bind to 127.0.0.1:22000)",
    "opensearch-data": "Unable to access 'path.data'",
    "opensearch-killed": "SIGKILL",
    "opensearch-oom": "OOM killer",  # the host has no access to the kernel's log
    "opensearch-pre": "cannot access '/mnt/data/ready'",
    "opensearch-env-file": "Failed to load environment files",
    "opensearch-namespace": "/mnt/missing: No such file or directory",
    "opensearch-dependency": "failed with result 'dependency'",
    "opensearch-condition": "ConditionPathExists=/mnt/data",
    "opensearch-timeout": "timed out",
    "opensearch-start-limit": "could not find java",
    "opensearch-restart-loop": "Unrecognized VM option",
    "elasticsearch-jvm-option": "Unrecognized VM option 'UseConcMarkSweepGC'",
    "elasticsearch-bad-setting": "unknown setting [path.dta]",
    "elasticsearch-tls": "invalid configuration for xpack.security.transport.ssl",
    "elasticsearch-killed": "SIGKILL",  # the launcher's child
    "opensearch-exec": "/opt/engine/bin/start: No such file or directory",
    "opensearch-user": "Failed to determine user credentials",
    "opensearch-no-console": "unknown setting [path.dta]",
    "opensearch-no-console-heap": "insufficient memory for the Java Runtime Environment",
}


@cache
def load_recordings() -> dict[str, dict[str, str]]:
    return dict(json.loads(lzma.decompress((Path(__file__).parents[2] / "data/failed_starts.json.xz").read_bytes())))


class FailedStartHost:
    """A fake host that replays recorded output and whose sudo rules allow only the installed agent."""

    name = "h1"

    def __init__(self, case: str) -> None:
        self._outputs = {"version": f"digest\tother\nprotocol\t{PROTOCOL}\n", **load_recordings()[case]}

    async def run_as_root(self, argv: Sequence[str], **_options: object) -> CompletedCommand:
        if argv[0] != AGENT:
            raise DriverError("sudo on h1 refuses a command")
        return CompletedCommand(0, self._outputs[argv[1]].encode(), "")


@pytest.mark.parametrize("case", CAUSES)
async def test_reported_cause_comes_from_latest_start(case: str) -> None:
    cause = await HostAgent(FailedStartHost(case)).explain_exit(f"{case.partition('-')[0]}.service")
    assert CAUSES[case] in cause
    assert PASSWORD not in cause


async def test_failed_start_log_does_not_contain_password() -> None:
    assert PASSWORD in load_recordings()["opensearch-yaml"]["log"]
    log = await HostAgent(FailedStartHost("opensearch-yaml")).read_log_tail("opensearch.service", 40)
    assert PASSWORD not in "\n".join(log)


@pytest.mark.parametrize(("time_s", "is_certain"), [(2**32, True), (1, False)])
def test_kernel_oom_message_is_ignored_if_older_than_start(time_s: int, is_certain: bool, wording) -> None:
    kernel = f"kernel\t{time_s}.5 h1 kernel: oom-kill:task_memcg=/system.slice/opensearch.service,task=java,pid=7\n"
    cause = explain_unit_failure(AgentResponse((load_recordings()["opensearch-oom"]["last-start"] + kernel).encode()))
    assert cause == wording


@pytest.mark.parametrize("case", ["opensearch-heap", "opensearch-port", "opensearch-yaml", "opensearch-java-home"])
def test_rehearsal_reports_same_cause_as_failed_start(case: str) -> None:
    log = load_recordings()[case]["log"]
    output = (
        log.rpartition("\nStarting opensearch.service")[2].partition("\nopensearch.service: ")[0].partition("\n")[2]
    )
    with open_agent_shell() as host:
        host.write("rehearsal/out", f"{output}\nnode ended with 1\n")
        printed = host.run("REHEARSAL=$HOST/rehearsal seconds=9; collect_errors; explain_rehearsal")
    response = AgentResponse(printed.encode())
    assert response.get_value("starts") == "no"
    assert CAUSES[case] in explain_sandbox_failure(response)
    assert PASSWORD not in explain_sandbox_failure(response)
