"""The base class of the SSH and local drivers, which both delegate to the host agent."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from shardlift.errors import DriverError
from shardlift.hosts.agent.compatibility import OutdatedAgentError
from shardlift.hosts.agent.node import NodeAgent, UnitState, now_s
from shardlift.hosts.configuration.change import Change
from shardlift.hosts.configuration.moved_settings import without_bootstrap
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.protocol import Backup, Driver, ProcessSeen, Restored, Stopped
from shardlift.hosts.ssh.scripts import forget_script, run_script
from shardlift.model import Image, Node, PluginSeen
from shardlift.system.deadlines import STOP_CHECK_VALID_S, Deadline
from shardlift.system.pausing import limit_pause
from shardlift.system.program import Ended

LOOK_S = 0.2
_KILLED_S = 10.0
_SCRIPT_END = 'cat "$HOME/.cache/shardlift/$1/ended"'  # exit code and seconds, written by `run_script`
_ENDED = (UnitState.STOPPED, UnitState.FAILED)


class AgentDriver(Driver):
    """A driver that calls the host agent. Subclasses locate nodes, start them and install releases."""

    @abstractmethod
    def agent(self, node: Node) -> NodeAgent: ...

    @abstractmethod
    def unit(self, node: Node) -> str:
        """Return the name by which the host agent identifies the node."""

    @abstractmethod
    def settings_files(self, node: Node) -> Collection[str]:
        """Return the possible names of the node's settings file."""

    async def read(self, node: Node, name: str) -> bytes | None:
        """Return the content of a node's configuration file, or None if it does not exist."""
        return await self.agent(node).read(self.unit(node), name)

    async def process(self, node: Node) -> ProcessSeen | None:
        return (await self.agent(node).process(self.unit(node))).living

    async def stop(self, node: Node, *, timeout_s: float) -> Stopped:
        """Stop the engine, and keep it stopped until `start` is called.

        The agent is called even if the engine has exited, because a unit without a process may be about to start one.
        """
        with limit_pause(STOP_CHECK_VALID_S):
            agent, begun_s, already = self.agent(node), now_s(), await self._has_ended(node)
            await agent.stop(self.unit(node))
        if killed := not await self._wait_for_exit(node, timeout_s):
            await agent.kill(self.unit(node))
        if killed and not await self._wait_for_exit(node, _KILLED_S):
            raise DriverError(
                f"the engine on {node.name} is still running {_KILLED_S:.0f} s after SIGKILL",
                remedy="it is stuck in the kernel, usually on a failed disk or network mount: fix that, then try again",
            )
        return Stopped(already=already and not killed, killed=killed, took_s=now_s() - begun_s)

    async def _wait_for_exit(self, node: Node, timeout_s: float) -> bool:
        deadline = Deadline(timeout_s)
        while not await self._has_ended(node):
            if deadline.missed():
                return False
            await asyncio.sleep(LOOK_S)
        return True

    async def _has_ended(self, node: Node) -> bool:
        return (await self.agent(node).process(self.unit(node))).state in _ENDED

    async def backup(self, node: Node, *, key: str) -> Backup:
        """Back up the configuration. Raises DriverError if the settings would prevent the engine from restarting."""
        for name in self.settings_files(node):
            if (own := await self.read(node, name)) is not None:
                await asyncio.to_thread(SettingsFile, own, name)
        if running := await self.find_replaced_version(node):
            with suppress(OutdatedAgentError):  # the check has reported that this node cannot be reverted
                return await self.agent(node).backup(key, self.unit(node), running)
        return await self.agent(node).backup(key, self.unit(node))

    async def find_replaced_version(self, node: Node) -> str:  # noqa: ARG002
        """Return the version that the node ran before the task if a different one is installed, otherwise ""."""
        return ""

    async def remove_bootstrap(self, node: Node, image: Image, *, key: str) -> list[Change]:
        """Remove the initial master nodes setting from a node that starts without data. Return the change, if any."""
        file = f"{image.engine}.yml"
        change = without_bootstrap(await self.read(node, file) or b"", file)
        if change.diff:
            await self.agent(node).write(key, self.unit(node), file, change.content)
        return [change] if change.diff else []

    async def plugins(self, node: Node) -> tuple[PluginSeen, ...]:
        return await self.agent(node).plugins(self.unit(node))

    async def log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        return await self.agent(node).log(self.unit(node), lines)

    async def run_script(
        self, node: Node, script: bytes, *, key: str, environment: Mapping[str, str], timeout_s: float
    ) -> Ended:
        agent, key = self.agent(node), f"{key}-{node.id}"
        return await run_script(agent, node.name, script, key=key, environment=environment, timeout_s=timeout_s)

    async def script_and_reboot_done(self, node: Node, *, key: str, script: bool, reboot: bool) -> bool:
        if reboot or not script:
            return not reboot
        ended = await self.agent(node).as_user(["sh", "-c", _SCRIPT_END, "sh", f"{key}-{node.id}"])
        return ended.stdout.startswith(b"0 ")

    async def discard(self, node: Node, *, key: str) -> None:
        await forget_script(self.agent(node), f"{key}-{node.id}")


def summarize_changes(changes: Sequence[Change], kept: tuple[str, ...] = ()) -> Restored:
    notes = tuple(note for change in changes for note in change.notes)
    return Restored(already=False, translated=notes, kept=kept, diffs=tuple(one.diff for one in changes if one.diff))
