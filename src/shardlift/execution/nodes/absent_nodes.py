"""The wait for nodes that have left the cluster unexpectedly, which a service manager often starts again."""

from collections.abc import Sequence

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.messages.formatting import format_duration, format_names
from shardlift.model.observation import Members
from shardlift.model.wait import ABSENT_NODES
from shardlift.planning.rules.availability import report_missing_node
from shardlift.releases.engine_release import EngineRelease


class OutdatedChecksError(Exception):
    """Raised before a stop if another node has left the cluster since the safety check.

    Its replicas cannot recover while the task holds them, so the task goes back to sub-step 0 and waits there.
    """


def list_absent_nodes(ctx: StepContext, members: Members) -> list[str]:
    """Return the nodes that have left the cluster and can return, except the other nodes of the batch.

    A repair and a full-cluster restart expect nodes to be missing.
    """
    if ctx.plan.repair or ctx.policy.downtime or not ctx.waits_for_absent_nodes:
        return []
    expected = {*ctx.also_down, *list_refused_nodes(ctx, members)}
    return [node.name for node in ctx.cluster.nodes if node.name not in members and node.name not in expected]


def list_refused_nodes(ctx: StepContext, members: Members) -> list[str]:
    """Return the missing nodes of this batch and later ones, if the cluster now refuses their old version.

    That happens once all other nodes are upgraded. Waiting cannot help then, so the task goes on to upgrade them.
    """
    target = EngineRelease(ctx.image.engine, ctx.image.version)
    if members.unresponsive or not target.refuses(EngineRelease(ctx.cluster.engine, ctx.cluster.version)):
        return []
    if any(EngineRelease(member.engine, member.version) != target for member in members.responding):
        return []
    upgraded = {name for batch in ctx.upgraded_batches for name in batch}
    pending = (node.name for node in ctx.cluster.nodes if node.image_id != ctx.image.id and node.name not in upgraded)
    return [name for name in pending if name not in members]


async def wait_for_absent_nodes(ctx: StepContext) -> bool:
    """Wait until no node is absent, and return whether one was. Call this only where the task can safely end.

    Raises StepFailedError after `safety_timeout_s`, or AbortedError.
    """
    members = await ctx.engine.fetch_members()
    absent = list_absent_nodes(ctx, members)
    if not absent:
        return False
    async for _ in ctx.poll_until_timeout(ctx.settings.safety_timeout_s):
        await ctx.raise_if_aborted("while a node was missing")
        await ctx.report(describe_absence(ctx, absent))
        try:
            members = await ctx.engine.fetch_members()
        except EngineError:  # the node may have been needed to elect a master
            continue
        absent = list_absent_nodes(ctx, members)
        if not absent:
            await ctx.report({})
            return True
    findings = tuple(
        report_missing_node(ctx.cluster, ctx.cluster.get_node(name), members.by_name, "no other node may stop")
        for name in absent
    )
    raise StepFailedError(
        f"{format_names(absent)} left the cluster, and did not return within {ctx.settings.safety_timeout_s:.0f} s",
        findings=findings,
        remedy="start it, then try again",
    )


def describe_absence(ctx: StepContext, names: Sequence[str]) -> dict[str, object]:
    """Return the progress of a sub-step that is waiting for these nodes."""
    timeout = format_duration(ctx.settings.safety_timeout_s)
    return {"waiting_for": f"{format_names(names)} to rejoin the cluster, for up to {timeout}", ABSENT_NODES: [*names]}
