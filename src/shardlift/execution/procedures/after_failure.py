"""Recovery from a failure during a full-cluster restart. It is automatic only if no write can be lost."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress

from shardlift.errors import DriverError, EngineError
from shardlift.execution.context import StepContext
from shardlift.execution.downtime.state import Downtime
from shardlift.execution.nodes.versions import WrongRollbackVersionError, start_planned_version, verify_rollback_data
from shardlift.execution.procedures.procedure import Recovery
from shardlift.hosts.at_once import on_each
from shardlift.model import Kept, NodePlan, SubStep, TaskKind, Version
from shardlift.model.host_report import parse_version
from shardlift.text.readable import some
from shardlift.text.remedy import advise

_RESTARTED = "all nodes are running again unchanged; a retry starts over"


async def recover_cluster(downtime: Downtime, ctx: StepContext, *, were_running: bool) -> Recovery:
    """Bring the nodes back up after a failed full-cluster restart, if no write can be lost. Safe to repeat.

    `were_running`: all nodes were running before the task.
    """
    task = downtime.task
    if task.policy.operated or task.plan.automatic or downtime.begun(SubStep.NODE_SHUTDOWN) is None:
        return Recovery()
    if were_running and not downtime.changed and not downtime.done(SubStep.PLUGIN_INSTALLATION):
        return Recovery(await _start_again(downtime, ctx) or (_RESTARTED,))
    if task.kind is not TaskKind.UPGRADING:
        return Recovery()
    if await _is_unchanged(downtime, ctx) and not await _start_again(downtime, ctx):
        await downtime.journal.give_up_kept()
        return Recovery((_RESTARTED,))
    return await _decide_rollback(downtime, ctx)


async def _is_unchanged(downtime: Downtime, ctx: StepContext) -> bool:
    """Return whether the installation failed on every host before it changed anything."""
    if downtime.done(SubStep.NODE_REPLACEMENT):
        return False
    with suppress(DriverError):
        return all(await on_each(downtime.nodes, lambda node: ctx.driver.is_unchanged(node, key=ctx.task_id)))
    return False


async def _decide_rollback(downtime: Downtime, ctx: StepContext) -> Recovery:
    if downtime.task.plan.keeps is None or (kept := await downtime.journal.kept()) is None:
        return Recovery(("there is no rollback data, so the old version can only be recovered from a snapshot",))
    try:
        why = await _why_not_back(downtime, ctx, kept)
    except WrongRollbackVersionError as error:
        return Recovery((f"there is no rollback, because {error.message}",))
    except DriverError as error:
        why = error.message
    if why is None:
        return Recovery(
            ("the new version accepted no writes, so all nodes are rolled back automatically",), rolls_back=True
        )
    manual = advise(
        "a manual rollback (`shardlift task rollback {}`) loses all writes since the nodes stopped", ctx.cluster.name
    )
    return Recovery((f"there is no automatic rollback, because {why}", manual))


async def _why_not_back(downtime: Downtime, ctx: StepContext, kept: Kept) -> str | None:
    """Stop all nodes for an automatic rollback and return None, or return why a rollback could lose writes.

    It is safe if no engine has opened a shard copy since the data was saved. Only the check after the stop is
    conclusive. The earlier check avoids stopping a cluster that is serving clients.
    """
    keeper, key, nodes = ctx.keeper, ctx.task_id, downtime.nodes
    written = "the cluster may have accepted writes"

    async def untouched() -> bool:
        return all(await on_each(nodes, lambda node: keeper.data_untouched(node, key=key)))

    if downtime.done(SubStep.CLUSTER_REJOIN) or await _has_master(ctx) or not await untouched():
        return written
    await on_each(nodes, lambda node: verify_rollback_data(keeper, node, key, kept.version))
    running = await downtime.running()
    ctx.check_lease()
    await on_each(nodes, lambda node: keeper.stop(node, timeout_s=ctx.settings.stop_timeout_s))
    if await untouched():
        return None
    await _start(ctx, {node.name: {ctx.image.version} for node in nodes if node.name in running})
    return written


async def _has_master(ctx: StepContext) -> bool:
    with suppress(EngineError):
        return await ctx.engine.elected() is not None
    return False


async def _start_again(downtime: Downtime, ctx: StepContext) -> tuple[str, ...]:
    """Restart all nodes with their unchanged release, and return any problems."""
    nodes = downtime.nodes
    versions = {plan.name: _list_earlier_versions(downtime, ctx, plan) for plan in downtime.task.plan.nodes}
    if problems := await _start(ctx, versions):
        return problems
    missing = list(downtime.task.total)
    async for _ in ctx.rounds(ctx.settings.boot_timeout_s):
        with suppress(EngineError):
            members = {member.name for member in await ctx.engine.nodes()}
            missing = [node.name for node in nodes if node.name not in members]
        if not missing:
            for node in nodes:
                await downtime.journal.returned(ctx.task_id, node.name)
            return ()
        with suppress(DriverError):
            if len(await downtime.running()) < len(nodes):
                break
    return (f"Shardlift restarted all nodes, but {some(missing)} did not join the cluster",)


def _list_earlier_versions(downtime: Downtime, ctx: StepContext, plan: NodePlan) -> set[Version]:
    """Return the versions that the node may have run before the task. An interrupted rollback can leave either."""
    before = parse_version(plan.from_version) or ctx.cluster.version
    return {before} if downtime.task.kind is TaskKind.UPGRADING else {before, ctx.image.version}


async def _start(ctx: StepContext, versions: Mapping[str, Collection[Version]]) -> tuple[str, ...]:
    """Start each node whose host has one of its allowed versions, and return a message for each failure."""

    async def start(name: str) -> str:
        try:
            await start_planned_version(ctx, ctx.cluster.node(name), versions[name])
        except DriverError as error:
            return f"{name} failed to restart: {error.message}"
        return ""

    return tuple(filter(None, await on_each(versions, start)))
