"""Tests for the SSH driver's handling of lost connections and failed operations, using a fake host agent."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import UnitProcess, UnitState, append_tool_error
from shardlift.hosts.agent.systemd import HostAgent, Installation, JobState, compute_agent_digest
from shardlift.hosts.protocol import CannotRevertError, CompletedCommand, EngineProcess, HostUnreachableError
from shardlift.model import InstalledPackage, Rehearsal
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.fake_hosts.fake_agent import FakeAgent, make_remote_hosts

VIRTUAL_TIME = True

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")  # as for any adopted node
RUNNING, STOPPED = (
    UnitProcess(UnitState.RUNNING, 42, 1.5, "success"),
    UnitProcess(UnitState.STOPPED, 0, None, "success"),
)
FAILED = UnitProcess(UnitState.FAILED, 0, None, "exit-code")
KEY = "task-1"


async def test_unreachable_host_is_retried_and_not_treated_as_stopped(tmp_path: Path) -> None:
    lost = HostUnreachableError("lost", remedy="check it")
    response = CompletedCommand(
        0, f"digest\t{compute_agent_digest()}\nstate\trunning\npid\t42\nstarted_at_s\t1.5\n".encode(), ""
    )
    agent, (_, nodes) = (
        HostAgent(FakeAgent(run_as_root=[response, lost, lost, response, lost])),
        make_remote_hosts(tmp_path),
    )
    nodes.get_host_agent = lambda _address: agent
    assert await nodes.find_process(NODE) == EngineProcess(42, 1.5)
    with pytest.raises(HostUnreachableError):
        await nodes.find_process(NODE)


async def test_engine_is_killed_if_stop_times_out(tmp_path: Path) -> None:
    agent, nodes = make_remote_hosts(tmp_path, fetch_process=[RUNNING, *[RUNNING] * 120, STOPPED])
    stopped = await nodes.stop(NODE, timeout_s=20)
    assert (stopped.killed, agent.count_calls("stop"), agent.count_calls("kill")) == (True, 1, 1)


async def test_stop_is_sent_even_if_engine_already_exited(tmp_path: Path) -> None:
    """The agent's stop command also prevents the engine from being started again."""
    agent, nodes = make_remote_hosts(tmp_path, fetch_process=[STOPPED])
    assert (await nodes.stop(NODE, timeout_s=20)).already_done
    assert agent.count_calls("stop") == 1


@pytest.mark.parametrize(
    ("reported", "cause"),
    [("java.lang.IllegalStateException: no heap", "no heap"), ("", ""), (DriverError("no journal"), "")],
    ids=["cause", "no-cause", "no-journal"],
)
async def test_unit_start_failure_includes_cause_from_log(tmp_path: Path, reported, cause, wording) -> None:
    _, nodes = make_remote_hosts(tmp_path, fetch_process=[STOPPED, STOPPED, FAILED], explain_exit=[reported])
    with pytest.raises(DriverError) as raised:
        await nodes.start(NODE)
    assert raised.value.message == wording
    assert cause in raised.value.message


async def test_starting_unit_without_process_is_not_treated_as_stopped(tmp_path: Path, wording) -> None:
    """systemd reports no process during ExecStartPre=, or while it waits to restart an engine that has exited."""
    starting = UnitProcess(UnitState.STARTING, 0, None, "success")
    agent, nodes = make_remote_hosts(tmp_path, fetch_process=[starting, starting, STOPPED])
    assert not (await nodes.stop(NODE, timeout_s=20)).already_done
    assert agent.count_calls("stop") == 1
    agent, nodes = make_remote_hosts(
        tmp_path, fetch_process=[STOPPED, *[starting] * 1500, RUNNING]
    )  # takes five minutes
    assert await nodes.start(NODE) == EngineProcess(42, 1.5)
    restarting = UnitProcess(UnitState.STARTING, 0, None, "exit-code")
    _, nodes = make_remote_hosts(tmp_path, fetch_process=[STOPPED, restarting], read_log_tail=[()])
    with pytest.raises(DriverError) as raised:
        await nodes.start(NODE)
    assert raised.value.message == wording
    assert "exit-code" in raised.value.message


async def test_revert_changes_nothing_if_old_package_is_unavailable(tmp_path: Path) -> None:
    old = InstalledPackage("deb", "opensearch", "3.4.0", "installed")
    agent, nodes = make_remote_hosts(
        tmp_path, fetch_installed_package=[old], stage_package=[DriverError("the source does not have it")]
    )
    with pytest.raises(CannotRevertError, match="the source does not have it"):
        await nodes.revert(NODE, task_id=KEY)
    assert not agent.count_calls("stop") + agent.count_calls("find_revert_obstacle")


async def test_installation_is_polled_until_it_finishes(tmp_path: Path) -> None:
    running, done = (Installation(state, "", "", "", ()) for state in (JobState.RUNNING, JobState.DONE))
    agent, nodes = make_remote_hosts(tmp_path, start_installation=[True], poll_installation=[running, running, done])
    assert await nodes.switch_image(NODE, NEW, task_id=KEY, fresh_data=False)
    assert ("start_installation", KEY, "opensearch.service", "opensearch", str(NEW.version)) in agent.calls
    full = Installation(JobState.FAILED, "", "a disk is full: /usr", "free 2 GiB there, then try again", ())
    _, nodes = make_remote_hosts(tmp_path, poll_installation=[running, full])
    with pytest.raises(DriverError, match="a disk is full") as caught:
        await nodes.switch_image(NODE, NEW, task_id=KEY, fresh_data=False)
    assert caught.value.remedy == "free 2 GiB there, then try again"


async def test_installation_is_retried_after_reboot(tmp_path: Path, wording) -> None:
    running, interrupted, done = (
        Installation(state, "", "", "", ()) for state in (JobState.RUNNING, JobState.INTERRUPTED, JobState.DONE)
    )
    agent, nodes = make_remote_hosts(
        tmp_path, start_installation=[True, False], poll_installation=[running, interrupted, running, done]
    )
    assert await nodes.switch_image(NODE, NEW, task_id=KEY, fresh_data=False)
    assert agent.count_calls("start_installation") == 2
    agent, nodes = make_remote_hosts(tmp_path, poll_installation=[interrupted])
    with pytest.raises(DriverError) as raised:
        await nodes.switch_image(NODE, NEW, task_id=KEY, fresh_data=False)
    assert raised.value.message == wording
    assert agent.count_calls("start_installation") == 3


async def test_new_package_defaults_are_read_before_node_stops(tmp_path: Path) -> None:
    current, new = b"-Xms1g\n-Xmx1g\n", b"-Xms1g\n-Xmx1g\n-XX:+UseG1GC\n"
    agent, nodes = make_remote_hosts(
        tmp_path,
        fetch_installed_package=[InstalledPackage("rpm", "opensearch", "2.19.4", "installed")],
        list_staged_files=[frozenset({"rpm"})],
        read_default_config=[lambda _unit, _package, version, _name: new if version == str(NEW.version) else current],
        read_backup_file=[current],
        read_config_file=[lambda _unit, name: current if name == "jvm.options" else None],
    )
    await nodes.prepare_image(NEW)
    agent.calls.clear()
    await nodes.restore_config(NODE, NEW, task_id=KEY)
    assert ("write_config_file", KEY, "opensearch.service", "jvm.options", new) in agent.calls
    assert [args[3] for args in agent.calls if args[0] == "read_default_config"] == ["2.19.4"]


@pytest.mark.parametrize(
    ("tls_failed", "current_starts", "starts"), [(False, True, False), (False, False, None), (True, False, False)]
)
async def test_rollback_rehearsal_is_inconclusive_if_sandbox_may_be_at_fault(
    tmp_path: Path, tls_failed: bool, current_starts: bool, starts: bool | None
) -> None:
    agent, nodes = make_remote_hosts(
        tmp_path,
        rehearse_rollback=[Rehearsal(starts=False, cause="failed", tls_failed=tls_failed)],
        fetch_installed_package=[InstalledPackage("deb", "opensearch", "3.4.0", "installed")],
        rehearse_start=[Rehearsal(starts=current_starts)],
    )
    assert (await nodes.rehearse_rollback(NODE, task_id=KEY)).starts is starts
    assert agent.count_calls("clean_up") == 1


@pytest.mark.parametrize("obstacles", [["opened"], ["", "opened"]], ids=["before the stop", "until the stop"])
async def test_old_version_is_not_installed_on_data_that_the_new_one_has_opened(tmp_path: Path, obstacles) -> None:
    new = InstalledPackage("deb", "opensearch", "3.4.0", "installed")
    agent, nodes = make_remote_hosts(
        tmp_path, fetch_installed_package=[new], find_revert_obstacle=obstacles, fetch_process=[STOPPED]
    )
    with pytest.raises(CannotRevertError, match="opened"):
        await nodes.revert(NODE, task_id=KEY)
    assert agent.count_calls("start_installation") == 0


def test_failed_installation_quotes_the_exception_and_not_its_frames() -> None:
    cause = "java.lang.IllegalArgumentException: Could not resolve placeholder 'MY_SHELF'"
    frames = ["\tat org.elasticsearch.cli.Command.main(Command.java:77)"] * 20
    output = [f'Exception in thread "main" {cause}', *frames, "dpkg: error processing package elasticsearch"]
    assert "placeholder 'MY_SHELF'" in append_tool_error("dpkg cannot install elasticsearch 8.19.0", output)
