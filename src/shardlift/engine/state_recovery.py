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
from shardlift.model import ClusterSettings, HealthSeen, Observation, ShardCopy

NOT_RECOVERED = "the cluster state is not recovered yet"
GATEWAY_REMEDY = "start all nodes, or wait for gateway.recover_after_time to pass, then try again"


class RecoveryGuard:
    """Mixin for an `Engine`. Raises EngineError instead of returning hidden state as empty.

    An empty result is read again after the health check, because the state may have recovered between the two requests.
    """

    @property
    def _unguarded(self) -> Engine:
        return cast("Engine", super())

    async def settings(self, *, defaults: bool = False) -> ClusterSettings:
        settings = await self._unguarded.settings(defaults=defaults)
        if settings.persistent or settings.transient:
            return settings
        _require_recovered(await self._unguarded.health())
        return await self._unguarded.settings(defaults=defaults)

    async def shards(self) -> tuple[ShardCopy, ...]:
        if shards := await self._unguarded.shards():
            return shards
        _require_recovered(await self._unguarded.health())
        return await self._unguarded.shards()

    async def observe(self, **options: Any) -> Observation:
        seen = await self._unguarded.observe(**options)
        _require_recovered(seen.health)  # an observation reads the health first
        return seen


def _require_recovered(health: HealthSeen) -> None:
    if not health.state_recovered:
        raise EngineError(NOT_RECOVERED, remedy=GATEWAY_REMEDY, status=HTTPStatus.SERVICE_UNAVAILABLE.value)
