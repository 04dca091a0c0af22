"""Tests that an outdated host agent, which sudo rules prevent replacing, is used only for safe operations."""

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.compatibility import AGENT, PROTOCOL, OutdatedAgentError
from shardlift.hosts.agent.systemd import HostAgent, build_agent_script
from shardlift.hosts.protocol import CompletedCommand

KEY, UNIT = "task-1", "opensearch.service"
# The output of the agent's `version` command in each release.
RELEASES = {
    "3e474f9c": "digest\tc34546ce4e4525dbfaa7321cd168f71ecb77971d026d6ccb5d0061ad8751487b\n",
    "1f3a1b29": "digest\t5696e2336ee693cc8bb4b78aa163e7c1ce2f26f1b4af996553022bccdb0cac5a\n",
}


class RestrictedHost:
    name = "h1"

    def __init__(self, version, response=""):
        self.version = version
        self.response = response
        self.calls = []

    async def run(self, _argv, **_options):
        return CompletedCommand(0, b"absent\ttar\n", "")

    async def run_as_root(self, argv, **_options):
        if argv[0] != AGENT:
            raise DriverError("sudo on h1 refuses a command")
        if argv[1] == "version":
            return CompletedCommand(0, self.version.encode(), "")
        self.calls.append(argv[1:])
        return CompletedCommand(0, self.response.encode(), "")


@pytest.mark.parametrize("release", RELEASES)
async def test_outdated_agent_can_start_nodes_but_not_wipe_data(release):
    host = RestrictedHost(RELEASES[release])
    agent = HostAgent(host)
    await agent.start(UNIT)
    await agent.discard_old_data(KEY, UNIT)
    with pytest.raises(OutdatedAgentError) as refused:
        await agent.move_data_aside(KEY, UNIT)
    assert "shardlift host agent >shardlift-host && scp shardlift-host h1:" in refused.value.remedy
    assert host.calls == [["start", UNIT]]
    assert (await agent.inspect_host(UNIT)).cannot_empty
    assert (await agent.inspect_host(UNIT)).missing_programs.names == ("tar",)
    host.version = f"digest\tof another build\nprotocol\t{PROTOCOL}\n"
    await agent.move_data_aside(KEY, UNIT)
    assert host.calls[-1] == ["empty", KEY, UNIT]


async def test_oldest_agent_rehearses_without_metadata():
    host = RestrictedHost(RELEASES["3e474f9c"])
    await HostAgent(host).rehearse_start(UNIT, "opensearch", "3.4.0", {})
    assert host.calls == [["rehearse", UNIT, "opensearch", "3.4.0"]]


@pytest.mark.parametrize(
    ("protocol", "starts", "result"), [(8, "yes", "inconclusive"), (8, "no", "failed"), (PROTOCOL, "yes", "passed")]
)
async def test_rehearsal_cannot_pass_if_the_agent_omits_unreadable_files(protocol, starts, result):
    host = RestrictedHost(f"digest\tof another build\nprotocol\t{protocol}\n", f"starts\t{starts}\n")
    assert (await HostAgent(host).rehearse_start(UNIT, "opensearch", "3.4.0", {})).result == result


async def test_protocol_3_agent_can_move_data_and_back_up_config_but_not_verify_restore():
    host = RestrictedHost("digest\tof 46806acb\nprotocol\t3\n")
    agent = HostAgent(host)
    await agent.require_safe_protocol("move a node safely")
    await agent.move_data_aside(KEY, UNIT)
    await agent.back_up_config(KEY, UNIT)
    with pytest.raises(OutdatedAgentError):
        await agent.require_restorable(UNIT, "2.19.4")
    assert host.calls == [["empty", KEY, UNIT], ["backup", KEY, UNIT]]


async def test_protocol_5_agent_can_verify_restore():
    host = RestrictedHost("digest\tof d123409e\nprotocol\t5\n")
    await HostAgent(host).require_restorable(UNIT, "2.19.4")
    assert [call[1:] for call in host.calls] == [["2.19.4", "restorable", UNIT]]


async def test_protocol_7_agent_can_read_logs_and_build_dates_and_stage_trust_store():
    host = RestrictedHost("digest\tof 3c2dd91d\nprotocol\t7\n")
    agent = HostAgent(host)
    await agent.read_variable(UNIT, "SEED_HOSTS")
    await agent.read_deprecation_log(UNIT)
    await agent.read_build_date("opensearch", "3.4.0")
    await agent.stage_trust_store(UNIT)
    assert [call[0] for call in host.calls] == ["variable", "deprecation-log", "staged-jar", "stage-trust-store"]


async def test_protocol_8_agent_can_stage_default_configuration():
    host = RestrictedHost("digest\tof eb35e7c6\nprotocol\t8\n")
    await HostAgent(host).stage_default_config(UNIT, "log4j2.properties")
    assert host.calls == [["stage-default", UNIT, "log4j2.properties"]]


@pytest.mark.parametrize(("protocol", "is_reported"), [(8, True), (9, False)])
async def test_agent_that_does_not_flush_is_reported(protocol, is_reported):
    report = await HostAgent(RestrictedHost(f"protocol\t{protocol}\n")).inspect_host(UNIT)
    assert bool(report.cannot_flush) is is_reported


async def test_protocol_9_agent_can_stage_original_units():
    host = RestrictedHost("digest\tof a later build\nprotocol\t9\n")
    await HostAgent(host).stage_original_units(UNIT)
    assert host.calls == [["stage-units", UNIT]]


def test_agent_reports_current_protocol_version():
    assert f"\nPROTOCOL={PROTOCOL} ".encode() in build_agent_script()
