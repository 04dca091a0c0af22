"""Rejects the empty responses of a cluster whose state is not recovered yet.

After a full-cluster restart, the master waits for the `gateway.*` conditions. Until then, the cluster lists its nodes
but returns no settings, indices or shards, with status 200 (`ClusterStateUpdaters.hideStateIfNotRecovered`). Writes and
repository requests fail with status 503, so they need no guard.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any, cast

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model import ClusterSettings, Observation, ObservedHealth, ShardCopy

NOT_RECOVERED = "the cluster state is not recovered yet"
GATEWAY_REMEDY = "start all nodes, or wait for gateway.recover_after_time to pass, then try again"


class ClusterStateGuard:
    """An `Engine` mixin that raises EngineError if the cluster state has not been recovered yet.

    Such a cluster returns empty results, so an empty result triggers a health check. If that check passes, the original
    request is repeated, because the state may have been recovered in the meantime.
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
        if shards := await self._unguarded_engine.fetch_shards():
            return shards
        _require_recovered_state(await self._unguarded_engine.fetch_health())
        return await self._unguarded_engine.fetch_shards()

    async def observe(self, **options: Any) -> Observation:
        observation = await self._unguarded_engine.observe(**options)
        _require_recovered_state(observation.health)  # an observation reads the health first
        return observation


def _require_recovered_state(health: ObservedHealth) -> None:
    if not health.is_state_recovered:
        raise EngineError(NOT_RECOVERED, remedy=GATEWAY_REMEDY, status=HTTPStatus.SERVICE_UNAVAILABLE.value)
