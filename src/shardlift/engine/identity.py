"""Verification that nodes belong to the expected cluster, based on the cluster UUID.

A node that has lost its data or configuration can form a separate cluster at its old address. Its responses would be
wrong, and settings sent to it would have no effect. Each node's cluster UUID is therefore checked before the first
request, and again after any gap long enough for a restart.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any

from shardlift.engine import calls
from shardlift.errors import EngineError, is_retryable

_MIN_RESTART_S = 2.0  # no engine starts faster than this
_TIMEOUT_S = 3.0
_NO_CLUSTER = "_na_"  # reported by a node that has not joined a cluster yet

Send = Callable[..., Awaitable[Any]]


class ClusterIdentity:
    """Tracks which nodes belong to the cluster.

    `send` sends one request to one node and raises CallError on failure. `probe` does the same, but omits rejected
    credentials. If no cluster UUID is given, the one reported by the most nodes is used.
    """

    def __init__(self, nodes: tuple[str, ...], send: Send, probe: Send, cluster_uuid: str | None) -> None:
        self._nodes = nodes
        self._send = send
        self._probe = probe
        self._cluster = cluster_uuid
        self._discovery_lock = asyncio.Lock()
        self._last_response_s: dict[str, float] = {}

    async def fetch_cluster_uuid(self) -> str | None:
        """Return the cluster UUID, or None if no node reports it. Raises EngineError if the nodes disagree."""
        async with self._discovery_lock:
            if self._cluster is None:
                self._cluster = await self._discover_cluster_uuid()
        return self._cluster

    async def is_in_other_cluster(self, node: str) -> bool:
        """Return whether the node is reachable but reports a different cluster UUID."""
        return await self._fetch_reported_uuid(node) not in {None, _NO_CLUSTER, await self.fetch_cluster_uuid()}

    def record_response(self, node: str) -> None:
        """Record the time of a cluster member's latest response."""
        self._last_response_s[node] = asyncio.get_running_loop().time()

    async def require_membership(self, node: str, timeout_s: float) -> None:
        """Raise CallError if the node does not belong to the cluster.

        The check is skipped if the account is not allowed to read the cluster UUID.
        """
        if (
            self._is_recently_verified(node)
            or (expected := await self.fetch_cluster_uuid()) is None
            or self._is_recently_verified(node)
        ):
            return
        try:
            uuid = _parse_cluster_uuid(await self._send(node, calls.IDENTITY, timeout_s=timeout_s))
        except calls.CallError as error:
            if not is_retryable(error.status) and error.status != HTTPStatus.UNAUTHORIZED:
                return  # the account is not allowed to read the UUID
            raise
        if uuid not in {None, expected}:
            state = (
                "has not joined the cluster"
                if uuid == _NO_CLUSTER
                else "is responding, but belongs to a different cluster"
            )
            raise calls.CallError(f"{node} {state}")
        self.record_response(node)

    def _is_recently_verified(self, node: str) -> bool:
        """Return whether the node's last membership check is still valid.

        It is valid as long as the time since the node's last response is too short for a restart.
        """
        return asyncio.get_running_loop().time() - self._last_response_s.get(node, -_MIN_RESTART_S) < _MIN_RESTART_S

    async def _discover_cluster_uuid(self) -> str | None:
        """Query all nodes for their cluster UUID, returning as soon as a majority agrees."""
        uuids: dict[str, str] = {}

        async def query_node(node: str) -> None:
            uuid = await self._fetch_reported_uuid(node)
            if uuid not in {None, _NO_CLUSTER}:
                uuids[node] = str(uuid)

        tasks = [asyncio.ensure_future(query_node(node)) for node in self._nodes]
        try:
            for future in asyncio.as_completed(tasks):
                await future
                if any(2 * count > len(self._nodes) for count in Counter(uuids.values()).values()):
                    break
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        cluster = _find_most_common_uuid(uuids)
        for node, uuid in uuids.items():
            if uuid == cluster:
                self.record_response(node)
        return cluster

    async def _fetch_reported_uuid(self, node: str) -> str | None:
        """Return the cluster UUID that the node reports, or None if it is unreachable or denies access."""
        try:
            return _parse_cluster_uuid(await self._probe(node, calls.IDENTITY, timeout_s=_TIMEOUT_S))
        except calls.CallError:
            return None


def _parse_cluster_uuid(response: object) -> str | None:
    uuid = response.get("cluster_uuid") if isinstance(response, Mapping) else None
    return uuid if isinstance(uuid, str) else None


def _find_most_common_uuid(clusters: Mapping[str, str]) -> str | None:
    """Return the cluster UUID reported by the most nodes. Raises EngineError on a tie."""
    counts = Counter(clusters.values()).most_common(2)
    if len(counts) > 1 and counts[0][1] == counts[1][1]:
        first, other = (next(node for node, uuid in clusters.items() if uuid == cluster) for cluster, _ in counts)
        raise EngineError(
            f"{first} and {other} belong to different clusters",
            remedy="specify URLs of only one cluster; if these nodes should be in the same cluster, check both logs",
        )
    return counts[0][0] if counts else None
