"""Cluster observation for a check, repeated once if the first result shows a transient state."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model import EngineKind, Observation
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.verification import NO_VERIFICATIONS, Verifications
from shardlift.planning.new_copies import must_observe_again, without_new_indices
from shardlift.system.clock import Clock

_AGAIN_S = 2.0  # the shards of a new index need half a second
_SECURITY = ("opensearch-security", "opendistro_security")


async def observe(
    engine: Engine,
    clock: Clock,
    *,
    readiness: bool,
    abandoned: tuple[AbandonedHistory, ...] = (),
    verifications: Verifications = NO_VERIFICATIONS,
) -> Observation:
    """Collect the cluster state that the rules need, ignoring indices that are just being created.

    Some clusters create an index every few seconds.
    """
    read = partial(engine.observe, readiness=readiness, backups=True, abandoned=abandoned, verifications=verifications)
    seen = await read()
    if not must_observe_again(seen):
        return seen
    await clock.sleep(_AGAIN_S)
    return without_new_indices(seen, await read())


async def with_privileges(engine: Engine, seen: Observation) -> Observation:
    """Return the observation with the privileges that the account lacks for a rollback or a snapshot restore.

    Both need them only if the cluster has a snapshot repository.
    """
    plugged = any(plugin.name in _SECURITY for node in seen.nodes for plugin in node.plugins)
    if not seen.repositories or not (plugged or any(node.engine is EngineKind.ELASTICSEARCH for node in seen.nodes)):
        return seen
    try:
        kind = EngineKind.OPENSEARCH if plugged else EngineKind.ELASTICSEARCH
        return replace(seen, lacking=await engine.restores.lacking(kind))
    except EngineError:
        return seen
