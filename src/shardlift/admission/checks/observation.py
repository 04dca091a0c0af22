"""Cluster observation for a check, repeated if the first result shows a transient state."""

from dataclasses import replace
from functools import partial

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model import EngineKind, Observation
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.model.verification import NO_VERIFICATIONS, Verifications
from shardlift.planning.lifecycle_work import anticipate_lifecycle_work, find_managed_indices
from shardlift.planning.new_copies import exclude_new_indices, should_observe_again
from shardlift.timing.clock import Clock

_RETRY_DELAY_S = 2.0  # the shards of a new index need half a second
_SLOW_NODE_RETRIES = 2
_SECURITY_PLUGINS = ("opensearch-security", "opendistro_security")


async def observe_cluster_for_check(
    engine: Engine,
    clock: Clock,
    *,
    readiness: bool,
    abandoned: tuple[AbandonedHistory, ...] = (),
    verifications: Verifications = NO_VERIFICATIONS,
    periods: UpgradePeriods = (),
) -> Observation:
    """Collect the cluster state that the rules need.

    Indices that are still being created are ignored. Some clusters create an index every few seconds, so a check would
    often see one in that transient state. The work of lifecycle policies is treated as finished.
    """
    read = partial(
        engine.observe,
        readiness=readiness,
        backups=True,
        abandoned=abandoned,
        verifications=verifications,
        periods=periods,
    )
    observation = await read()
    for _ in range(_SLOW_NODE_RETRIES):  # a garbage collection must not block a task
        if observation.unresponsive:
            await clock.sleep(_RETRY_DELAY_S)
            observation = await read()
    observation = anticipate_lifecycle_work(observation)
    if should_observe_again(observation):
        await clock.sleep(_RETRY_DELAY_S)
        observation = exclude_new_indices(observation, anticipate_lifecycle_work(await read()))
    return await add_policy_status(engine, observation)


async def add_policy_status(engine: Engine, observation: Observation) -> Observation:
    """ISM and SM share one index, without which there is nothing to read. SLM does not need a managed index."""
    if not observation.nodes:  # a different rule reports that
        return observation
    kind, managed = observation.nodes[0].engine, find_managed_indices(observation)
    if kind is EngineKind.OPENSEARCH and not managed:
        return observation
    return replace(observation, policies=await engine.fetch_policy_status(kind, managed))


async def add_missing_privileges(engine: Engine, observation: Observation) -> Observation:
    """Return the observation with `missing_privileges` set to the account's missing privileges.

    This covers the privileges for a snapshot, a restore and a rollback. They are needed only if the cluster has a
    snapshot repository.
    """
    has_plugin = any(plugin.name in _SECURITY_PLUGINS for node in observation.nodes for plugin in node.plugins)
    if not observation.repositories or not (
        has_plugin or any(node.engine is EngineKind.ELASTICSEARCH for node in observation.nodes)
    ):
        return observation
    try:
        kind = EngineKind.OPENSEARCH if has_plugin else EngineKind.ELASTICSEARCH
        return replace(observation, missing_privileges=await engine.restores.find_missing_privileges(kind))
    except EngineError:
        return observation
