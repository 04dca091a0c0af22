"""Tests that an installed host agent, which sudo rules prevent replacing, must have this release's protocol."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.compatibility import AGENT, PROTOCOL
from shardlift.hosts.agent.systemd import HostAgent, build_agent_script
from shardlift.hosts.protocol import AgentMismatchError, CompletedCommand
from shardlift.hosts.ssh.driver import SystemdMachineDriver
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.messages.remedy import get_commands
from tests.support.clusters.observations import CLUSTER, NEW

UNIT = "opensearch.service"
NODES = tuple(replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes)


class RestrictedHost:
    """A host whose installed agent is from another build. `calls` has its verbs, apart from `version`."""

    name = "h1"

    def __init__(self, protocol: int | None) -> None:
        self.protocol = protocol
        self.calls: list[str] = []

    async def run(self, _argv, **_options):
        return CompletedCommand(0, b"", "")

    async def run_as_root(self, argv, **_options):
        if argv[0] != AGENT:
            raise DriverError("sudo on h1 refuses a command")
        if argv[1] == "version":
            row = "" if self.protocol is None else f"protocol\t{self.protocol}\n"
            return CompletedCommand(0, f"digest\tof another build\n{row}".encode(), "")
        self.calls.append(argv[1])
        return CompletedCommand(0, b"", "")


@pytest.mark.parametrize("protocol", [None, PROTOCOL - 1, PROTOCOL + 1], ids=["none", "lower", "higher"])
async def test_agent_with_another_protocol_is_refused(protocol: int | None, wording) -> None:
    host = RestrictedHost(protocol)
    with pytest.raises(AgentMismatchError) as refused:
        await HostAgent(host).stop(UNIT)
    assert refused.value.explanation == wording
    assert get_commands(refused.value.remedy)[0].startswith("shardlift host agent >shardlift-host && scp ")
    assert not host.calls


@pytest.mark.parametrize(
    "check",
    [
        pytest.param(lambda driver: driver.preview_upgrade(NODES, NEW), id="upgrade"),
        pytest.param(lambda driver: driver.inspect_startup(NODES), id="restart"),
        pytest.param(lambda driver: driver.inspect_new_host(NODES[0], "h4"), id="move"),
        pytest.param(lambda driver: driver.verify_rollback_data(NODES[0], task_id="task-1"), id="rollback"),
    ],
)
async def test_check_before_a_task_refuses_a_single_agent(check, tmp_path: Path) -> None:
    """The host does not count as unreachable, which would be a warning, or as lost, which would allow a move."""

    def get_agent(address: str) -> HostAgent:
        return HostAgent(RestrictedHost(PROTOCOL - 1 if address == NODES[0].address else PROTOCOL))

    units = {node.name: UNIT for node in NODES}
    with pytest.raises(AgentMismatchError):
        await check(SystemdMachineDriver(NODES, units, get_agent, ImageCatalog(tmp_path), ImageStore(tmp_path)))


async def test_agent_of_any_build_is_accepted_once_it_has_the_same_protocol() -> None:
    host = RestrictedHost(PROTOCOL - 1)
    agent = HostAgent(host)
    with pytest.raises(AgentMismatchError):
        await agent.start(UNIT)
    host.protocol = PROTOCOL
    await agent.start(UNIT)
    assert host.calls == ["start"]


def test_agent_reports_current_protocol_version() -> None:
    assert f"\nPROTOCOL={PROTOCOL} ".encode() in build_agent_script()
