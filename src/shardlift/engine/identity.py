"""Verification that nodes belong to the expected cluster, based on the cluster UUID.

A node that has lost its data or configuration can form a separate cluster at its old address. Its responses would be
wrong, and settings sent to it would have no effect. Each node's cluster UUID is therefore checked before the first
request, and again after any gap long enough for a restart.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from shardlift.engine import calls
from shardlift.errors import EngineError, may_pass

_RESTART_S = 2.0  # no engine starts faster than this
_TIMEOUT_S = 3.0
_NO_CLUSTER = "_na_"  # reported by a node that has not joined a cluster yet


class Identity:
    """Tracks which nodes belong to the cluster.

    `send` sends one request to one node and raises CallError on failure. If no cluster UUID is given, the one reported
    by the most nodes is used.
    """

    def __init__(self, nodes: tuple[str, ...], send: Callable[..., Awaitable[Any]], cluster_uuid: str | None) -> None:
        self._nodes = nodes
        self._send = send
        self._cluster = cluster_uuid
        self._learning = asyncio.Lock()
        self._answered_s: dict[str, float] = {}

    async def cluster_uuid(self) -> str | None:
        """Return the cluster UUID, or None if no node reports it. Raises EngineError if the nodes disagree."""
        async with self._learning:
            if self._cluster is None:
                self._cluster = await self._learn()
        return self._cluster

    async def is_stray(self, node: str) -> bool:
        """Return whether the node is reachable but reports a different cluster UUID."""
        return await self._named_by(node) not in {None, _NO_CLUSTER, await self.cluster_uuid()}

    def answered(self, node: str) -> None:
        """Record the time of a cluster member's latest response."""
        self._answered_s[node] = asyncio.get_running_loop().time()

    async def require(self, node: str, timeout_s: float) -> None:
        """Raise CallError unless the node belongs to the cluster, or the account cannot read the cluster UUID."""
        if self._is_known(node) or (wanted := await self.cluster_uuid()) is None or self._is_known(node):
            return
        try:
            found = _cluster_in(await self._send(node, calls.IDENTITY, timeout_s=timeout_s))
        except calls.CallError as error:
            if not may_pass(error.status):
                return  # the account is not allowed to read the UUID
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
        """Return whether the node responded too recently to have restarted since."""
        return asyncio.get_running_loop().time() - self._answered_s.get(node, -_RESTART_S) < _RESTART_S

    async def _learn(self) -> str | None:
        """Query all nodes for their cluster UUID, returning as soon as a majority agrees."""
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
        """Return the cluster UUID that the node reports, or None if it is unreachable or denies access."""
        try:
            return _cluster_in(await self._send(node, calls.IDENTITY, timeout_s=_TIMEOUT_S))
        except calls.CallError:
            return None


def _cluster_in(answer: object) -> str | None:
    found = answer.get("cluster_uuid") if isinstance(answer, Mapping) else None
    return found if isinstance(found, str) else None


def _most_named(clusters: Mapping[str, str]) -> str | None:
    """Return the cluster UUID reported by the most nodes. Raises EngineError on a tie."""
    counts = Counter(clusters.values()).most_common(2)
    if len(counts) > 1 and counts[0][1] == counts[1][1]:
        one, other = (next(node for node, found in clusters.items() if found == cluster) for cluster, _ in counts)
        raise EngineError(
            f"{one} and {other} belong to different clusters",
            remedy="specify URLs of only one cluster; if these nodes should be in the same cluster, check both logs",
        )
    return counts[0][0] if counts else None
