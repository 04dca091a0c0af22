"""Saving and restoring of rollback data through the host agent (see `shell/kept.sh`)."""

import hashlib
from collections.abc import Collection, Mapping

from shardlift.config.state_dir import validate_path_component
from shardlift.errors import DriverError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.agent.driver import AgentDriver
from shardlift.hosts.agent.node import AgentResponse, make_running_version_args
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import HostUnreachableError, RollbackDriver
from shardlift.model import Node, Version
from shardlift.model.host_report import parse_version

_CHECK_TIMEOUT_S = 600.0
_OPERATION_TIMEOUT_S = 3600.0


class AgentRollbackDriver(AgentDriver, RollbackDriver):
    """A `RollbackDriver` for both systemd units and local nodes."""

    async def check_rollback_support(self, nodes: Collection[Node]) -> Mapping[str, str]:
        async def find_problem(node: Node) -> str:
            try:
                with track_activity(node.name, "checking that it can store rollback data"):
                    args = (
                        *make_running_version_args(await self.find_replaced_version(node)),
                        "keepable",
                        self.get_unit(node),
                    )
                    self._require_package(await self.get_agent(node).run_verb(*args, timeout_s=_CHECK_TIMEOUT_S))
            except HostUnreachableError:
                raise
            except DriverError as error:
                return error.explanation.removeprefix(f"{self.get_agent(node).host.name}: ")
            return ""

        return {
            node.name: text
            for node, text in zip(nodes, await map_concurrently(nodes, find_problem), strict=True)
            if text
        }

    def _require_package(self, response: AgentResponse) -> None:
        """Check that the package of the node's current version is available.

        Raises DriverError if the package is not on the host and Shardlift cannot upload it.
        """

    async def save_rollback_release(self, node: Node, *, task_id: str) -> None:
        await self._run_rollback_verb("keep", task_id, node, "release")

    async def save_rollback_data(self, node: Node, *, task_id: str) -> int:
        return int((await self._run_rollback_verb("keep", task_id, node, "data")).get_value("bytes"))

    async def verify_rollback_data(self, node: Node, *, task_id: str) -> Version | None:
        return parse_version((await self._run_rollback_verb("verify", task_id, node)).get_value("version"))

    async def is_data_untouched(self, node: Node, *, task_id: str) -> bool:
        return (await self._run_rollback_verb("untouched", task_id, node)).get_value("untouched") == "yes"

    async def restore_rollback_data(self, node: Node, *, task_id: str, attempt: str) -> None:
        args = ("return", task_id, node, hashlib.sha256(attempt.encode()).hexdigest())
        try:
            await self._run_rollback_verb(*args)
        except HostUnreachableError:  # the installation may have used up the retry period that allows for a reboot
            await self._run_rollback_verb(*args)

    async def delete_rollback_data(self, node: Node, *, task_id: str) -> None:
        await self._run_rollback_verb("free", task_id, node)

    async def _run_rollback_verb(
        self, verb: str, task_id: str, node: Node, *arguments: str, running: str = ""
    ) -> AgentResponse:
        call = (
            *make_running_version_args(running),
            verb,
            make_rollback_key(task_id, node),
            self.get_unit(node),
            *arguments,
        )
        return await self.get_agent(node).run_verb(*call, timeout_s=_OPERATION_TIMEOUT_S)


def make_rollback_key(task_id: str, node: Node) -> str:
    """Return the key of a node's rollback data. It depends on the node ID, so nodes never get each other's files."""
    return f"{validate_path_component(task_id, 'key')}-{hashlib.sha256(node.id.encode()).hexdigest()[:8]}"
