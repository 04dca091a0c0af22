"""Looks at a cluster for a check, and again if something is only passing."""

from __future__ import annotations

from shardlift.engine.protocol import Engine
from shardlift.model import Observation
from shardlift.planning.new_copies import must_observe_again, without_new_indices
from shardlift.system.clock import Clock

_AGAIN_S = 2.0  # the shards of a new index need half a second


async def observe(engine: Engine, clock: Clock, *, readiness: bool) -> Observation:
    """Return all that the rules of a check need, without new indices. Some clusters create one every few seconds."""
    seen = await engine.observe(readiness=readiness, backups=True)
    if not must_observe_again(seen):
        return seen
    await clock.sleep(_AGAIN_S)
    return without_new_indices(seen, await engine.observe(readiness=readiness, backups=True))
