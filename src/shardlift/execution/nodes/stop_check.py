"""The final safety check before a node stops.

No other node may be down, the rest must be able to elect a master, and the node must not hold a shard's last copy.
"""

import asyncio
from collections.abc import Collection, Container
from dataclasses import replace

from shardlift.errors import EngineError, UnresponsiveMemberError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.rejection.obstacles import fetch_rejection_obstacle
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import ALLOCATION_ENABLE, Node, Observation, ObservedNode
from shardlift.planning.discovery import parse_host, parse_ip
from shardlift.planning.rules.availability import report_last_started_copies
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.safety import build_electorate, find_endangered_shards, format_shard_names

FRESH_READ_S = 0.4
"""If the routing table takes longer, the cluster may have changed meanwhile, and cheaper reads check it again."""


class UnreachableMemberError(StepFailedError):
    """A member responds to the other nodes, but not in time to Shardlift."""


async def find_stop_blocker(ctx: StepContext) -> StepFailedError | None:
    """Return an error that explains why the node cannot stop now, or None if stopping is safe.

    Raises UnresponsiveMemberError if that is unknown.
    """
    everyone = await ctx.engine.fetch_members()
    await require_responses(ctx, everyone.unresponsive_names, everyone.details)
    if ctx.rejected_task_id is not None:
        obstacle = await fetch_rejection_obstacle(
            ctx.engine, ctx.cluster, ctx.node.name, ctx.image, ctx.plan.from_version
        )
        if obstacle is not None:
            return StepFailedError(obstacle.reason, remedy=obstacle.remedy)
    members = everyone.responding
    if down := [name for name in await _find_down_nodes(ctx, members) if name not in everyone.unresponsive_names]:
        return await _make_down_nodes_error(ctx, down, members)
    if problem := await _find_quorum_problem(ctx, members):
        return StepFailedError(
            f"the remaining nodes could not elect a master ({problem})",
            evidence={"votes": problem},
            remedy="check the voting configuration with GET "
            "_cluster/state?filter_path=metadata.cluster_coordination; when it includes all nodes, try again",
        )
    # Since the safety check, an index may have been created on the node, or have started to move there.
    start_s = ctx.clock.elapsed_s()
    last_copies = find_endangered_shards(await ctx.engine.fetch_shards(), ctx.down_nodes)
    is_stale = ctx.clock.elapsed_s() - start_s > FRESH_READ_S
    for name in sorted(ctx.down_nodes & everyone.details.keys()) if is_stale else ():
        last_copies |= find_endangered_shards(await ctx.engine.fetch_shards_on_node(name), ctx.down_nodes)
    if unreplicated := format_shard_names(last_copies):
        finding = report_last_started_copies(ctx.node.name, unreplicated, await ctx.engine.observe())
        return StepFailedError(
            f"{pluralize(len(unreplicated), 'shard has its', 'shards have their')} only started copy "
            f"on the node: {format_names(unreplicated)}",
            findings=(finding,),
            remedy="retry" if ctx.plan.moves_last_copies else advise("{}, then try again", finding.remedy),
        )
    if is_stale:
        everyone = await ctx.engine.fetch_members()
        if gone := sorted({member.name for member in members} - everyone.by_name.keys() - ctx.down_nodes):
            return await _make_down_nodes_error(ctx, gone, everyone.responding)
    return None


async def require_responses(ctx: StepContext, unresponsive: Collection[str], responding: Container[str]) -> None:
    """Raise UnresponsiveMemberError if a member's state is unknown, because the node must not stop then.

    Work on a node that has already left the cluster makes nothing worse. A repair or a rejection does not wait for its
    own node, which may be hung.
    """
    name = ctx.node.name
    if name not in responding and name not in unresponsive:
        return
    if awaited := [other for other in unresponsive if other != name or not (ctx.plan.repair or ctx.rejected_task_id)]:
        await ctx.raise_if_aborted("before the node was stopped")
        raise UnresponsiveMemberError(awaited)


async def observe_responding_cluster(ctx: StepContext) -> Observation:
    """Observe the cluster for a decision about the node. See `require_responses`."""
    observation = await ctx.engine.observe()
    await require_responses(ctx, observation.unresponsive, observation.members)
    return observation


async def fetch_stop_rule_input(ctx: StepContext) -> RuleInput:
    """Observe the cluster and build the input for the rules that decide whether the node can stop."""
    return replace(
        await ctx.build_rule_input(await observe_responding_cluster(ctx)),
        node_plan=ctx.plan,
        downtime=ctx.policy.downtime,
        batch_peers=ctx.also_down,
        max_nodes_down=1 + sum(node.name in ctx.also_down for node in ctx.cluster.nodes),
        holds_replicas=await ctx.undo_log.find_value_change(ALLOCATION_ENABLE) is not None,
    )


async def _make_down_nodes_error(
    ctx: StepContext, down: list[str], members: tuple[ObservedNode, ...]
) -> StepFailedError:
    """Build the error for nodes that have left the cluster or are not responding.

    An adopted node that is still a member but does not respond is either hung or has a new address. Waiting cannot help
    with the latter, so only a node that may be hung gets an UnreachableMemberError.
    """
    adopted = {node.name: node for node in ctx.cluster.nodes if node.rest_url is not None}
    if gone := sorted({*down} - {member.name for member in members}):
        return StepFailedError(
            f"{', '.join(gone)} left the cluster after the safety check",
            evidence={"away": down},
            remedy="check its log for the cause, start it, then try again",
        )
    if down[0] not in adopted:
        unresponsive = UnresponsiveMemberError(down)
        return UnreachableMemberError(unresponsive.message, evidence={"away": down}, remedy=unresponsive.remedy)
    node = adopted[down[0]]
    if address := await _find_new_address(ctx, node):
        return StepFailedError(
            f"{quote_name(node.name)} has moved to {address}, and is not responding at {node.url}",
            evidence={"away": down},
            remedy=advise(
                "run `shardlift cluster adopt {} {}` with the same options as before, then try again",
                ctx.cluster.name,
                ctx.node.url,
            ),
        )
    return UnreachableMemberError(
        f"{quote_name(node.name)} is in the cluster, but is not responding at {node.url}",
        evidence={"away": down},
        remedy=advise(
            "if its address has changed, run `shardlift cluster adopt {} {}` with the same options as before; "
            "otherwise check its log; then try again",
            ctx.cluster.name,
            ctx.node.url,
        ),
    )


async def _find_new_address(ctx: StepContext, node: Node) -> str | None:
    """Return the address that an adopted node now publishes instead of its stored one, or None.

    A difference proves nothing if the node is stored by host name, or if the cluster is behind address translation.
    """
    try:
        locations = await ctx.engine.fetch_node_locations()
    except EngineError:
        return None
    published = {name: parse_host(location[0]) for name, location in locations.items()}
    if parse_ip(node.address) is None or published.get(ctx.node.name) != ctx.node.address:
        return None
    address = published.get(node.name, "")
    return address if parse_ip(address) not in {None, parse_ip(node.address)} else None


async def _find_down_nodes(ctx: StepContext, members: tuple[ObservedNode, ...]) -> list[str]:
    """Return the names of any other nodes that are down.

    A node counts as down if it is not in the cluster, or if it is master-eligible and does not respond.
    """
    others = [member for member in members if member.name not in ctx.down_nodes]
    wanted = {node.name for node in ctx.cluster.nodes}
    if ctx.plan.spare is not None and ctx.plan.has_temporary_master:
        wanted.add(ctx.plan.spare)
    down = wanted - {member.name for member in others} - ctx.down_nodes
    voters = [member.name for member in others if member.is_master_eligible]
    responses = await asyncio.gather(*(ctx.engine.is_reachable(name) for name in voters))
    return sorted(down | {name for name, responded in zip(voters, responses, strict=True) if not responded})


async def _find_quorum_problem(ctx: StepContext, members: tuple[ObservedNode, ...]) -> str:
    """Check that the remaining nodes can elect a master after this node stops.

    Returns a description of the problem, or an empty string. The voting configuration is read again, because nodes may
    have left and rejoined since the safety check.
    """
    if not any(member.is_master_eligible and member.name in ctx.down_nodes for member in members):
        return ""
    return build_electorate(members, await ctx.engine.fetch_voting_config()).find_quorum_problem(ctx.down_nodes) or ""
