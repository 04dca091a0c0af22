"""Tests for the SSH driver's handling of lost connections and failed operations, using a fake host agent."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import UnitProcess, UnitState
from shardlift.hosts.agent.systemd import HostAgent, Installation, JobState, digest
from shardlift.hosts.protocol import CannotRevertError, Completed, HostUnreachableError, ProcessSeen
from shardlift.model import Installed, Rehearsal
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.fake_hosts.fake_agent import FakeAgent, remote

VIRTUAL_TIME = True

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")  # as for any adopted node
RUNS, STOPPED = UnitProcess(UnitState.RUNNING, 42, 1.5, "success"), UnitProcess(UnitState.STOPPED, 0, None, "success")
FAILED = UnitProcess(UnitState.FAILED, 0, None, "exit-code")
KEY = "task-1"


async def test_a_silent_host_is_asked_again_and_never_counts_as_stopped(tmp_path: Path) -> None:
    lost = HostUnreachableError("lost", remedy="check it")
    answer = Completed(0, f"digest\t{digest()}\nstate\trunning\npid\t42\nstarted_at_s\t1.5\n".encode(), "")
    agent, (_, nodes) = HostAgent(FakeAgent(as_root=[answer, lost, lost, answer, lost])), remote(tmp_path)
    nodes.agent_of = lambda _address: agent
    assert await nodes.process(NODE) == ProcessSeen(42, 1.5)
    with pytest.raises(HostUnreachableError):
        await nodes.process(NODE)


async def test_an_engine_that_ignores_the_stop_is_killed(tmp_path: Path) -> None:
    agent, nodes = remote(tmp_path, process=[RUNS, *[RUNS] * 120, STOPPED])
    stopped = await nodes.stop(NODE, timeout_s=20)
    assert (stopped.killed, agent.count("stop"), agent.count("kill")) == (True, 1, 1)


async def test_nothing_starts_an_engine_again_that_had_ended_before(tmp_path: Path) -> None:
    """The agent's stop command also prevents the engine from being started again."""
    agent, nodes = remote(tmp_path, process=[STOPPED])
    assert (await nodes.stop(NODE, timeout_s=20)).already
    assert agent.count("stop") == 1


@pytest.mark.parametrize(
    ("found", "cause"),
    [("java.lang.IllegalStateException: no heap", ": .*no heap"), ("", ""), (DriverError("no journal"), "")],
)
async def test_a_unit_that_fails_at_once_is_an_error_with_the_cause_from_its_log(tmp_path: Path, found, cause) -> None:
    _, nodes = remote(tmp_path, process=[STOPPED, STOPPED, FAILED], explain_exit=[found])
    with pytest.raises(DriverError, match=rf"opensearch\.service failed to start on .*exit-code\){cause}$"):
        await nodes.start(NODE)


async def test_a_unit_without_a_process_may_be_about_to_start_one(tmp_path: Path) -> None:
    """systemd reports no process during ExecStartPre=, or while it waits to restart an engine that has exited."""
    prepares = UnitProcess(UnitState.STARTING, 0, None, "success")
    agent, nodes = remote(tmp_path, process=[prepares, prepares, STOPPED])
    assert not (await nodes.stop(NODE, timeout_s=20)).already
    assert agent.count("stop") == 1
    agent, nodes = remote(tmp_path, process=[STOPPED, *[prepares] * 1500, RUNS])  # takes five minutes
    assert await nodes.start(NODE) == ProcessSeen(42, 1.5)
    restarts = UnitProcess(UnitState.STARTING, 0, None, "exit-code")
    _, nodes = remote(tmp_path, process=[STOPPED, restarts], log=[()])
    with pytest.raises(DriverError, match="systemd reports starting, exit-code"):
        await nodes.start(NODE)


async def test_without_the_old_package_no_file_changes(tmp_path: Path) -> None:
    old = Installed("deb", "opensearch", "3.4.0", "installed")
    agent, nodes = remote(tmp_path, installed=[old], stage=[DriverError("the source does not have it")])
    with pytest.raises(CannotRevertError, match="the source does not have it"):
        await nodes.revert(NODE, key=KEY)
    assert not agent.count("stop") + agent.count("revert")


async def test_an_installation_is_followed_to_its_end(tmp_path: Path) -> None:
    running, done = (Installation(state, "", "", "", ()) for state in (JobState.RUNNING, JobState.DONE))
    agent, nodes = remote(tmp_path, install=[True], installing=[running, running, done])
    assert await nodes.switch(NODE, NEW, key=KEY, fresh_data=False)
    assert ("install", KEY, "opensearch.service", "opensearch", str(NEW.version)) in agent.asked
    full = Installation(JobState.FAILED, "", "a disk is full: /usr", "free 2 GiB there, then try again", ())
    _, nodes = remote(tmp_path, installing=[running, full])
    with pytest.raises(DriverError, match="a disk is full") as caught:
        await nodes.switch(NODE, NEW, key=KEY, fresh_data=False)
    assert caught.value.remedy == "free 2 GiB there, then try again"


async def test_an_installation_begins_again_after_a_reboot(tmp_path: Path) -> None:
    running, interrupted, done = (
        Installation(state, "", "", "", ()) for state in (JobState.RUNNING, JobState.INTERRUPTED, JobState.DONE)
    )
    agent, nodes = remote(tmp_path, install=[True, False], installing=[running, interrupted, running, done])
    assert await nodes.switch(NODE, NEW, key=KEY, fresh_data=False)
    assert agent.count("install") == 2
    agent, nodes = remote(tmp_path, installing=[interrupted])
    with pytest.raises(DriverError, match=r"is not installed on .*: interrupted"):
        await nodes.switch(NODE, NEW, key=KEY, fresh_data=False)
    assert agent.count("install") == 3


async def test_a_stopped_node_does_not_wait_until_its_host_has_searched_the_new_package(tmp_path: Path) -> None:
    own, new = b"-Xms1g\n-Xmx1g\n", b"-Xms1g\n-Xmx1g\n-XX:+UseG1GC\n"
    agent, nodes = remote(
        tmp_path,
        installed=[Installed("rpm", "opensearch", "2.19.4", "installed")],
        staged=[frozenset({"rpm"})],
        packaged=[lambda _unit, _package, version, _name: new if version == str(NEW.version) else own],
        saved=[own],
        read=[lambda _unit, name: own if name == "jvm.options" else None],
        finish=[()],
    )
    await nodes.prepare(NEW)
    agent.asked.clear()
    await nodes.restore(NODE, NEW, key=KEY)
    assert ("write", KEY, "opensearch.service", "jvm.options", new) in agent.asked
    assert [words[3] for words in agent.asked if words[0] == "packaged"] == ["2.19.4"]


@pytest.mark.parametrize(
    ("tls_failed", "current_starts", "starts"), [(False, True, False), (False, False, None), (True, False, False)]
)
async def test_a_failed_rollback_rehearsal_counts_unless_the_sandbox_may_be_the_cause(
    tmp_path: Path, tls_failed: bool, current_starts: bool, starts: bool | None
) -> None:
    agent, nodes = remote(
        tmp_path,
        rehearse_rollback=[Rehearsal(starts=False, cause="failed", tls_failed=tls_failed)],
        installed=[Installed("deb", "opensearch", "3.4.0", "installed")],
        rehearse=[Rehearsal(starts=current_starts)],
    )
    assert (await nodes.rehearse_rollback(NODE, key=KEY)).starts is starts
    assert agent.count("tidy") == 1
