"""Tests for the checks that the drivers repeat before they resend a stop or a deletion."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.systemd import HostAgent, compute_agent_digest
from shardlift.hosts.guards import StopGuard, check_before_retries
from shardlift.hosts.protocol import CompletedCommand, HostUnreachableError
from tests.support.clusters.observations import CLUSTER
from tests.support.fake_hosts.fake_agent import make_remote_hosts
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True
NODE = CLUSTER.nodes[0]


@dataclass
class FlakyHost:
    """A host whose connection is lost at the first call of a verb, either before or after the verb has run.

    If it `hangs`, the connection recovers after 45 s instead, and then delivers the call.
    """

    verb: str
    arrives: bool = False
    hangs: bool = False
    name: str = "h1"
    state: str = "running"
    events: list[str] = field(default_factory=list)

    async def run_as_root(self, argv: Sequence[str], **_options: object) -> CompletedCommand:
        verb = argv[1]
        is_lost = verb == self.verb
        self.verb = "" if is_lost else self.verb
        if is_lost and self.hangs:
            await asyncio.sleep(45)
        if verb in {"stop", "discard"} and (not is_lost or self.arrives or self.hangs):
            self.events.append(verb)
            self.state = "stopping" if is_lost and self.arrives else "stopped"
        if is_lost and not self.hangs:
            raise HostUnreachableError("lost")
        return CompletedCommand(0, f"digest\t{compute_agent_digest()}\nstate\t{self.state}\n".encode(), "")


async def stop_with_guard(host: FlakyHost, directory, *, is_safe: bool = True) -> None:
    async def check() -> None:
        host.events.append("check")
        if not is_safe:
            raise DriverError("another node has left")

    _, driver = make_remote_hosts(directory)
    agent = HostAgent(host)
    driver.get_host_agent = lambda _address: agent
    with StopGuard(check, VirtualClock()).activate():
        await driver.stop(NODE, timeout_s=20)


@pytest.mark.parametrize("hangs", [False, True])
async def test_checks_are_repeated_before_an_unanswered_stop_is_resent(tmp_path, hangs: bool) -> None:
    await stop_with_guard(host := FlakyHost("stop", hangs=hangs), tmp_path)
    assert host.events == ["check", "stop"]


async def test_stop_is_not_resent_if_the_repeated_checks_fail(tmp_path) -> None:
    with pytest.raises(DriverError, match="another node has left"):
        await stop_with_guard(host := FlakyHost("stop"), tmp_path, is_safe=False)
    assert host.events == ["check"]


async def test_engine_that_is_already_stopping_needs_no_checks(tmp_path) -> None:
    await stop_with_guard(host := FlakyHost("stop", arrives=True), tmp_path, is_safe=False)
    assert host.state == "stopped"


async def test_deletion_is_not_resent_if_its_check_fails() -> None:
    async def check() -> None:
        raise DriverError("the cluster is red")

    host = FlakyHost("discard")
    with pytest.raises(DriverError, match="red"), check_before_retries(check):
        await HostAgent(host).retrying_agent.discard_old_data("task-1", "opensearch.service")
    assert host.events == []
