"""Tests that an outdated host agent, which sudo rules prevent replacing, is used only for safe operations."""

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.compatibility import AGENT, PROTOCOL, OutdatedAgentError
from shardlift.hosts.agent.systemd import HostAgent, program
from shardlift.hosts.protocol import Completed

KEY, UNIT = "task-1", "opensearch.service"
# The output of the agent's `version` command in each release.
RELEASES = {
    "3e474f9c": "digest\tc34546ce4e4525dbfaa7321cd168f71ecb77971d026d6ccb5d0061ad8751487b\n",
    "1f3a1b29": "digest\t5696e2336ee693cc8bb4b78aa163e7c1ce2f26f1b4af996553022bccdb0cac5a\n",
}


class RestrictedHost:
    name = "h1"

    def __init__(self, version):
        self.version = version
        self.calls = []

    async def run(self, _argv, **_options):
        return Completed(0, b"absent\ttar\n", "")

    async def as_root(self, argv, **_options):
        if argv[0] != AGENT:
            raise DriverError("sudo on h1 refuses a command")
        if argv[1] == "version":
            return Completed(0, self.version.encode(), "")
        self.calls.append(argv[1:])
        return Completed(0, b"", "")


@pytest.mark.parametrize("release", RELEASES)
async def test_an_earlier_agent_starts_nodes_but_empties_none_until_it_is_updated(release):
    host = RestrictedHost(RELEASES[release])
    agent = HostAgent(host)
    await agent.start(UNIT)
    await agent.discard(KEY, UNIT)
    with pytest.raises(OutdatedAgentError) as refused:
        await agent.empty(KEY, UNIT)
    assert "shardlift host agent >shardlift-host && scp shardlift-host h1:" in refused.value.remedy
    assert host.calls == [["start", UNIT]]
    assert (await agent.inspect(UNIT)).cannot_empty
    assert (await agent.inspect(UNIT)).missing_programs.names == ("tar",)
    host.version = f"digest\tof another build\nprotocol\t{PROTOCOL}\n"
    await agent.empty(KEY, UNIT)
    assert host.calls[-1] == ["empty", KEY, UNIT]


async def test_the_oldest_agent_rehearses_without_metadata():
    host = RestrictedHost(RELEASES["3e474f9c"])
    await HostAgent(host).rehearse(UNIT, "opensearch", "3.4.0", {})
    assert host.calls == [["rehearse", UNIT, "opensearch", "3.4.0"]]


async def test_the_agent_of_protocol_3_lacks_only_the_backup_of_a_replaced_version():
    host = RestrictedHost("digest\tof 46806acb\nprotocol\t3\n")
    agent = HostAgent(host)
    await agent.require_current("move a node safely")
    await agent.empty(KEY, UNIT)
    await agent.backup(KEY, UNIT)
    with pytest.raises(OutdatedAgentError):
        await agent.require_restorable(UNIT, "2.19.4")
    assert host.calls == [["empty", KEY, UNIT], ["backup", KEY, UNIT]]


def test_the_agent_reports_the_current_protocol():
    assert f"\nPROTOCOL={PROTOCOL} ".encode() in program()
