"""The base class of the SSH and local drivers, which both delegate to the host agent."""

import asyncio
from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from shardlift.errors import DriverError
from shardlift.hosts.agent.deprecation_log import read_unit_deprecations
from shardlift.hosts.agent.node import NodeAgent, UnitState, get_loop_time
from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.moved_settings import plan_bootstrap_removal
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.guards import deliver_stop
from shardlift.hosts.protocol import Backup, ConfigRestoreResult, Driver, EngineProcess, StopResult
from shardlift.hosts.ssh.scripts import remove_script_state, run_script
from shardlift.model import Image, Node, ObservedPlugin
from shardlift.model.deprecation_log import DeprecationLog
from shardlift.processes.subprocesses import ProgramResult
from shardlift.timing.deadlines import Deadline

POLL_INTERVAL_S = 0.2
_KILL_TIMEOUT_S = 10.0
_READ_SCRIPT_RESULT = 'cat "$HOME/.cache/shardlift/$1/ended"'  # exit code and seconds, written by `run_script`
_EXITED_STATES = (UnitState.STOPPED, UnitState.FAILED)


class AgentDriver(Driver):
    """A driver that calls the host agent. Subclasses locate nodes, start them and install releases."""

    @abstractmethod
    def get_agent(self, node: Node) -> NodeAgent: ...

    @abstractmethod
    def get_unit(self, node: Node) -> str:
        """Return the name by which the host agent identifies the node."""

    @abstractmethod
    def list_settings_files(self, node: Node) -> Collection[str]:
        """Return the possible names of the node's settings file."""

    async def read_config_file(self, node: Node, name: str) -> bytes | None:
        """Return the content of a node's configuration file, or None if it does not exist."""
        return await self.get_agent(node).read_config_file(self.get_unit(node), name)

    async def read_deprecation_log(self, node: Node, now: datetime) -> DeprecationLog:
        return await read_unit_deprecations(self.get_agent(node), self.get_unit(node), now)

    async def find_process(self, node: Node) -> EngineProcess | None:
        return (await self.get_agent(node).fetch_process(self.get_unit(node))).running_process

    async def stop(self, node: Node, *, timeout_s: float) -> StopResult:
        """Stop the engine, and keep it stopped until `start` is called.

        The stop request is sent to the host agent even if the engine has already exited, because its unit may be about
        to start a new process.
        """
        agent, unit = self.get_agent(node), self.get_unit(node)
        start_s = get_loop_time()
        states: list[UnitState] = []

        async def is_running() -> bool:
            states.append((await agent.single_attempt_agent.fetch_process(unit)).state)
            return states[-1] not in {UnitState.STOPPING, *_EXITED_STATES}

        async def send(limit_s: float) -> None:
            await agent.single_attempt_agent.stop(unit, limit_s=limit_s)

        await deliver_stop(is_running, send, retry_s=agent.retry_timeout_s)
        already = states[0] in _EXITED_STATES
        if killed := not await self._wait_for_exit(node, timeout_s):
            await agent.kill(unit)
        if killed and not await self._wait_for_exit(node, _KILL_TIMEOUT_S):
            raise DriverError(
                f"the engine on {node.name} is still running {_KILL_TIMEOUT_S:.0f} s after SIGKILL",
                remedy="it is stuck in the kernel, usually on a failed disk or network mount: fix that, then try again",
            )
        return StopResult(already_done=already and not killed, killed=killed, took_s=get_loop_time() - start_s)

    async def _wait_for_exit(self, node: Node, timeout_s: float) -> bool:
        deadline = Deadline(timeout_s)
        while not await self._has_exited(node):
            if deadline.has_expired():
                return False
            await asyncio.sleep(POLL_INTERVAL_S)
        return True

    async def _has_exited(self, node: Node) -> bool:
        return (await self.get_agent(node).fetch_process(self.get_unit(node))).state in _EXITED_STATES

    async def back_up_config(self, node: Node, *, task_id: str) -> Backup:
        """Back up the configuration. Raises DriverError if the settings would prevent the engine from restarting."""
        for name in self.list_settings_files(node):
            if (content := await self.read_config_file(node, name)) is not None:
                await asyncio.to_thread(SettingsFile, content, name)
        running = await self.find_replaced_version(node)
        return await self.get_agent(node).back_up_config(task_id, self.get_unit(node), running)

    async def find_replaced_version(self, node: Node) -> str:  # noqa: ARG002
        """Return the version that the node ran before the task, if a different version is now installed.

        Otherwise, return an empty string.
        """
        return ""

    async def remove_bootstrap_setting(self, node: Node, image: Image, *, task_id: str) -> list[ConfigChange]:
        """Remove the initial master nodes setting from a node that starts without data. Return the change, if any."""
        file = f"{image.engine}.yml"
        change = plan_bootstrap_removal(await self.read_config_file(node, file) or b"", file)
        if change.diff:
            await self.get_agent(node).write_config_file(task_id, self.get_unit(node), file, change.content)
        return [change] if change.diff else []

    async def list_plugins(self, node: Node) -> tuple[ObservedPlugin, ...]:
        return await self.get_agent(node).list_plugins(self.get_unit(node))

    async def read_log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        return await self.get_agent(node).read_log_tail(self.get_unit(node), lines)

    async def run_script(
        self, node: Node, script: bytes, *, task_id: str, environment: Mapping[str, str], timeout_s: float
    ) -> ProgramResult:
        agent, run_id = self.get_agent(node), f"{task_id}-{node.id}"
        return await run_script(agent, node.name, script, run_id=run_id, environment=environment, timeout_s=timeout_s)

    async def is_host_maintenance_done(self, node: Node, *, task_id: str, script: bool, reboot: bool) -> bool:
        if reboot or not script:
            return not reboot
        result = await self.get_agent(node).run_as_user(["sh", "-c", _READ_SCRIPT_RESULT, "sh", f"{task_id}-{node.id}"])
        return result.stdout.startswith(b"0 ")

    async def discard_old_data(self, node: Node, *, task_id: str) -> None:
        await remove_script_state(self.get_agent(node), f"{task_id}-{node.id}")


def summarize_changes(changes: Sequence[ConfigChange], preserved_files: tuple[str, ...] = ()) -> ConfigRestoreResult:
    notes = tuple(note for change in changes for note in change.notes)
    return ConfigRestoreResult(
        already_done=False,
        translated=notes,
        preserved_files=preserved_files,
        diffs=tuple(change.diff for change in changes if change.diff),
    )
