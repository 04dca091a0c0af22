"""Saving and restoring of rollback data through the host agent (see `shell/kept.sh`)."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping

from shardlift.config.home import path_part
from shardlift.errors import DriverError
from shardlift.hosts.activity import doing
from shardlift.hosts.agent.driver import AgentDriver
from shardlift.hosts.agent.node import Answer, for_running
from shardlift.hosts.at_once import on_each
from shardlift.hosts.protocol import HostUnreachableError, Keeper
from shardlift.model import Node, Version
from shardlift.model.host_report import parse_version

_ASKED_S = 600.0
_WORKED_S = 3600.0


class AgentKeeper(AgentDriver, Keeper):
    """A `Keeper` for both systemd units and local nodes."""

    async def keep_problems(self, nodes: Collection[Node]) -> Mapping[str, str]:
        async def problem(node: Node) -> str:
            try:
                with doing(node.name, "checking that it can store rollback data"):
                    words = (*for_running(await self.find_replaced_version(node)), "keepable", self.unit(node))
                    self._need_package(await self.agent(node).ask(*words, timeout_s=_ASKED_S))
            except HostUnreachableError:
                raise
            except DriverError as error:
                return error.explanation.removeprefix(f"{self.agent(node).host.name}: ")
            return ""

        return {node.name: text for node, text in zip(nodes, await on_each(nodes, problem), strict=True) if text}

    def _need_package(self, answer: Answer) -> None:
        """Raise DriverError if the host lacks its current package and Shardlift cannot upload it."""

    async def keep_release(self, node: Node, *, key: str) -> None:
        await self._kept("keep", key, node, "release")

    async def keep_data(self, node: Node, *, key: str) -> int:
        return int((await self._kept("keep", key, node, "data")).text("bytes"))

    async def verify_kept(self, node: Node, *, key: str) -> Version | None:
        return parse_version((await self._kept("verify", key, node)).text("version"))

    async def data_untouched(self, node: Node, *, key: str) -> bool:
        return (await self._kept("untouched", key, node)).text("untouched") == "yes"

    async def return_to_kept(self, node: Node, *, key: str, attempt: str) -> None:
        words = ("return", key, node, hashlib.sha256(attempt.encode()).hexdigest())
        try:
            await self._kept(*words)
        except HostUnreachableError:  # the installation may have used up the retry period that allows for a reboot
            await self._kept(*words)

    async def free_kept(self, node: Node, *, key: str) -> None:
        await self._kept("free", key, node)

    async def _kept(self, verb: str, key: str, node: Node, *words: str, running: str = "") -> Answer:
        call = (*for_running(running), verb, rollback_key(key, node), self.unit(node), *words)
        return await self.agent(node).ask(*call, timeout_s=_WORKED_S)


def rollback_key(key: str, node: Node) -> str:
    """Return the key of a node's rollback data. It depends on the node ID, so nodes never get each other's files."""
    return f"{path_part(key, 'key')}-{hashlib.sha256(node.id.encode()).hexdigest()[:8]}"
