"""The final safety check before a node stops.

No other node may be down, the rest must be able to elect a master, and the node must not hold a shard's last copy.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.rejection.obstacles import present_obstacle
from shardlift.model import ALLOCATION_ENABLE, NodeSeen
from shardlift.planning.rules.availability import only_copies
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.safety import electorate, last_copies, shard_names
from shardlift.text.printed import named
from shardlift.text.readable import some
from shardlift.text.remedy import advise


async def why_not_stop(ctx: StepContext) -> StepFailedError | None:
    """Return an error that explains why the node cannot stop now, or None if stopping is safe."""
    if ctx.rejects is not None:
        found = await present_obstacle(ctx.engine, ctx.cluster, ctx.node.name, ctx.image, ctx.plan.from_version)
        if found is not None:
            return StepFailedError(found.reason, remedy=found.remedy)
    members = await ctx.engine.nodes()
    if away := await _away(ctx, members):
        return _missing(ctx, away, members)
    if short := await _votes_short(ctx, members):
        return StepFailedError(
            f"the remaining nodes could not elect a master ({short})",
            evidence={"votes": short},
            remedy="check the voting configuration with GET "
            "_cluster/state?filter_path=metadata.cluster_coordination; when it includes all nodes, try again",
        )
    # An index created since the safety check may have its only copy on the node.
    if alone := shard_names(last_copies(await ctx.engine.shards(), ctx.away)):
        finding = only_copies(ctx.node.name, alone, (await ctx.engine.observe()).indices)
        return StepFailedError(
            f"{len(alone)} shards have their only started copy on the node: {some(alone)}",
            findings=(finding,),
            remedy="retry" if ctx.plan.moves_last_copies else advise("{}, then try again", finding.remedy),
        )
    return None


async def rule_input_for_stop(ctx: StepContext) -> RuleInput:
    """Observe the cluster and build the input for the rules that decide whether the node can stop."""
    return replace(
        await ctx.rule_input(await ctx.engine.observe()),
        node_plan=ctx.plan,
        downtime=ctx.policy.downtime,
        mates=ctx.also_away,
        budget=1 + sum(node.name in ctx.also_away for node in ctx.cluster.nodes),
        holds_replicas=await ctx.undo_log.kept_from(ALLOCATION_ENABLE) is not None,
    )


def _missing(ctx: StepContext, away: list[str], members: tuple[NodeSeen, ...]) -> StepFailedError:
    """Build the error for nodes that have left the cluster or are not responding.

    An adopted node that is still a member but does not respond is either hung or has a new address.
    """
    adopted = {node.name: node for node in ctx.cluster.nodes if node.rest_url is not None}
    if not set(away) <= adopted.keys() & {member.name for member in members}:
        return StepFailedError(
            f"{', '.join(away)} left the cluster after the safety check",
            evidence={"away": away},
            remedy="check its log for the cause, start it, then try again",
        )
    return StepFailedError(
        f"{named(away[0])} is in the cluster, but is not responding at {adopted[away[0]].url}",
        evidence={"away": away},
        remedy=advise(
            "if its address has changed, run `shardlift cluster adopt {} {}` with the same options as before; "
            "otherwise check its log; then try again",
            ctx.cluster.name,
            ctx.node.url,
        ),
    )


async def _away(ctx: StepContext, members: tuple[NodeSeen, ...]) -> list[str]:
    """Return the other nodes that are not in the cluster, or are master-eligible and do not respond."""
    others = [member for member in members if member.name not in ctx.away]
    wanted = {node.name for node in ctx.cluster.nodes}
    if ctx.plan.spare is not None and ctx.plan.has_temporary_master:
        wanted.add(ctx.plan.spare)
    away = wanted - {member.name for member in others} - ctx.away
    voters = [member.name for member in others if member.master_eligible]
    answers = await asyncio.gather(*(ctx.engine.answers(name) for name in voters))
    return sorted(away | {name for name, answer in zip(voters, answers, strict=True) if not answer})


async def _votes_short(ctx: StepContext, members: tuple[NodeSeen, ...]) -> str:
    """Return why the remaining nodes could not elect a master, or an empty string if they could.

    The voting configuration may have changed since the safety check, as nodes left and rejoined.
    """
    if not any(member.master_eligible and member.name in ctx.away for member in members):
        return ""
    return electorate(members, await ctx.engine.voting()).problem(ctx.away) or ""
