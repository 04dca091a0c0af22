"""Recognizes the nodes of a cluster, by the id that the engine gave the cluster.

A node that has lost its data or its configuration can form a cluster of its own, at its old address. Its answers would
be wrong, and our settings useless there. So each node must say its cluster before the first call, and again after each
silence in which it could have restarted.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from shardlift.engine import calls
from shardlift.errors import EngineError, may_pass

_RESTART_S = 2.0  # no engine starts in less time
_TIMEOUT_S = 3.0
_NO_CLUSTER = "_na_"  # what a node says until it has joined one


class Identity:
    """Which nodes belong to the cluster. `send` makes one call to one node, and raises CallError.

    Without `cluster_uuid`, the cluster is the one that most nodes name.
    """

    def __init__(self, nodes: tuple[str, ...], send: Callable[..., Awaitable[Any]], cluster_uuid: str | None) -> None:
        self._nodes = nodes
        self._send = send
        self._cluster = cluster_uuid
        self._learning = asyncio.Lock()
        self._answered_s: dict[str, float] = {}

    async def cluster_uuid(self) -> str | None:
        """Return the id of the cluster, None while no node says it. Raises EngineError if the nodes disagree."""
        async with self._learning:
            if self._cluster is None:
                self._cluster = await self._learn()
        return self._cluster

    async def is_stray(self, node: str) -> bool:
        """Return whether this node answers, and says that it belongs to another cluster."""
        return await self._named_by(node) not in {None, _NO_CLUSTER, await self.cluster_uuid()}

    def answered(self, node: str) -> None:
        """Note that a node of the cluster has answered."""
        self._answered_s[node] = asyncio.get_running_loop().time()

    async def require(self, node: str, timeout_s: float) -> None:
        """Raise CallError unless the node belongs to the cluster, or may not say it."""
        if self._is_known(node) or (wanted := await self.cluster_uuid()) is None or self._is_known(node):
            return
        try:
            found = _cluster_in(await self._send(node, calls.IDENTITY, timeout_s=timeout_s))
        except calls.CallError as error:
            if not may_pass(error.status):
                return  # the login may not read it
            raise
        if found not in {None, wanted}:
            state = (
                "has not joined the cluster"
                if found == _NO_CLUSTER
                else "is responding, but belongs to a different cluster"
            )
            raise calls.CallError(f"{node} {state}")
        self.answered(node)

    def _is_known(self, node: str) -> bool:
        """Return whether the node has answered so lately that it cannot have restarted."""
        return asyncio.get_running_loop().time() - self._answered_s.get(node, -_RESTART_S) < _RESTART_S

    async def _learn(self) -> str | None:
        """Ask all nodes, but wait for no other one once more than half of them name the same cluster."""
        named: dict[str, str] = {}

        async def ask(node: str) -> None:
            found = await self._named_by(node)
            if found not in {None, _NO_CLUSTER}:
                named[node] = str(found)

        asked = [asyncio.ensure_future(ask(node)) for node in self._nodes]
        try:
            for one in asyncio.as_completed(asked):
                await one
                if any(2 * count > len(self._nodes) for count in Counter(named.values()).values()):
                    break
        finally:
            for left in asked:
                left.cancel()
            await asyncio.gather(*asked, return_exceptions=True)
        cluster = _most_named(named)
        for node, found in named.items():
            if found == cluster:
                self.answered(node)
        return cluster

    async def _named_by(self, node: str) -> str | None:
        """Return the cluster that the node names, None if it does not answer or may not say it."""
        try:
            return _cluster_in(await self._send(node, calls.IDENTITY, timeout_s=_TIMEOUT_S))
        except calls.CallError:
            return None


def _cluster_in(answer: object) -> str | None:
    found = answer.get("cluster_uuid") if isinstance(answer, Mapping) else None
    return found if isinstance(found, str) else None


def _most_named(clusters: Mapping[str, str]) -> str | None:
    """Return the cluster that most nodes name. Raises EngineError if two have equally many."""
    counts = Counter(clusters.values()).most_common(2)
    if len(counts) > 1 and counts[0][1] == counts[1][1]:
        one, other = (next(node for node, found in clusters.items() if found == cluster) for cluster, _ in counts)
        raise EngineError(
            f"{one} and {other} belong to different clusters",
            remedy="specify URLs of only one cluster; if these nodes should be in the same cluster, check both logs",
        )
    return counts[0][0] if counts else None
