"""Rejects the empty responses of a cluster whose state is not recovered yet.

After a full-cluster restart, the master waits for the `gateway.*` conditions. Until then, the cluster lists its nodes
but returns no settings, indices or shards, with status 200 (`ClusterStateUpdaters.hideStateIfNotRecovered`).
Elasticsearch 9.5 instead refuses `_cluster/state` and `_cluster/health` with status 503. Writes and repository requests
always fail with that status, so they need no guard.
"""

from collections.abc import Awaitable
from http import HTTPStatus
from typing import Any, cast

from shardlift.engine.failures import CLUSTER_BLOCK
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model import ClusterSettings, Observation, ObservedHealth, ShardCopy
from shardlift.model.observation import Members

NOT_RECOVERED = "the cluster state is not recovered yet"
GATEWAY_REMEDY = "start all nodes, or wait for gateway.recover_after_time to pass, then try again"
_RECOVERY_BLOCK, _MASTER_BLOCK = "SERVICE_UNAVAILABLE/1/", "SERVICE_UNAVAILABLE/2/"


class StateNotRecoveredError(EngineError):
    """Raised when the cluster has a master, but has not recovered its state yet."""


class ClusterStateGuard:
    """An `Engine` mixin that raises EngineError if the cluster state has not been recovered yet.

    Such a cluster returns a cluster block or empty results. An empty result triggers a health check. If that check
    passes, the original request is repeated, because the state may have been recovered in the meantime.
    """

    @property
    def _unguarded_engine(self) -> Engine:
        return cast("Engine", super())

    async def fetch_settings(self, *, defaults: bool = False) -> ClusterSettings:
        settings = await self._unguarded_engine.fetch_settings(defaults=defaults)
        if settings.persistent or settings.transient:
            return settings
        _require_recovered_state(await self._unguarded_engine.fetch_health())
        return await self._unguarded_engine.fetch_settings(defaults=defaults)

    async def fetch_shards(self) -> tuple[ShardCopy, ...]:
        if shards := await _explain_block(self._unguarded_engine.fetch_shards()):
            return shards
        _require_recovered_state(await self._unguarded_engine.fetch_health())
        return await self._unguarded_engine.fetch_shards()

    async def fetch_members(self) -> Members:
        return await _explain_block(self._unguarded_engine.fetch_members())

    async def observe(self, **options: Any) -> Observation:
        observation = await _explain_block(self._unguarded_engine.observe(**options))
        _require_recovered_state(observation.health)  # an observation reads the health first
        return observation


async def _explain_block[T](read: Awaitable[T]) -> T:
    """Await a read. A node that has no master yet reports both blocks, and then keeps its own error."""
    try:
        return await read
    except EngineError as error:
        if CLUSTER_BLOCK in error.types and _RECOVERY_BLOCK in error.message and _MASTER_BLOCK not in error.message:
            raise _make_error() from error
        raise


def _make_error() -> EngineError:
    return StateNotRecoveredError(NOT_RECOVERED, remedy=GATEWAY_REMEDY, status=HTTPStatus.SERVICE_UNAVAILABLE.value)


def _require_recovered_state(health: ObservedHealth) -> None:
    if not health.is_state_recovered:
        raise _make_error()
