"""Shared logic for host operations that an operator or a host command performs.

Shardlift verifies the result in the cluster instead of relying on what they report.
"""

from shardlift.errors import EngineError, SameNameError
from shardlift.execution.context import StepContext, StepResult
from shardlift.model import ObservedNode, SubStep
from shardlift.model.observation import Members, UnresponsiveNode
from shardlift.planning.discovery import parse_host


class ExternalOperations:
    """Base class for host operations that an operator or a host command performs.

    The backup, configuration and plugin sub-steps do nothing, because the operator or the host command is responsible
    for them.
    """

    async def backup(self, _ctx: StepContext) -> StepResult:
        return StepResult("Left to the operator or the host command.")

    restore = verify_plugins = finish = backup


async def fetch_members_if_reachable(ctx: StepContext) -> Members | None:
    """Return the cluster's members, or None if the cluster is unreachable.

    Callers must not treat None as proof that a node is down.
    """
    try:
        return await ctx.engine.fetch_members()
    except SameNameError:
        raise
    except EngineError:
        return None


def has_original_process_exited(ctx: StepContext, member: ObservedNode | UnresponsiveNode | None) -> bool:
    """Return whether the process seen by the safety check has exited. A new one may already be running."""
    return member is None or member.ephemeral_id != ctx.get_evidence(SubStep.SAFETY_CHECK).get("ephemeral_id")


async def has_node_stopped(ctx: StepContext, members: Members | None) -> bool:
    """Return whether the node has stopped.

    During a full-cluster restart, the cluster may be down and unable to confirm this. An unreachable node then counts
    as stopped, which is verified later when it rejoins.
    """
    if members is not None:
        return has_original_process_exited(ctx, members.by_name.get(ctx.node.name))
    name = ctx.node.name
    return ctx.policy.downtime and (
        not await ctx.engine.is_reachable(name) or await ctx.engine.is_in_other_cluster(name)
    )


async def check_node_rejoined(ctx: StepContext, member: ObservedNode | None) -> StepResult | None:
    """Return the sub-step result if the node has rejoined as a new process with the target version, else None."""
    if member is None or not has_original_process_exited(ctx, member):
        return None
    if (member.engine, member.version) != (ctx.image.engine, ctx.image.version):
        return None
    message = f"The node rejoined running {member.engine} {member.version}"
    if ctx.plan.host is not None:
        await ctx.relocate(parse_host(member.address))
    elif ctx.node.rest_url is not None:  # an adopted node may get a new address from DHCP or a new container
        try:
            location = (await ctx.engine.fetch_node_locations()).get(member.name)
        except EngineError:
            location = None
        if location is None:  # it has not responded yet
            return None
        if (address := parse_host(location[0])) not in {"", ctx.node.address}:
            await ctx.relocate(address)
            return StepResult(f"{message}, at {address} instead of {ctx.node.address}.")
    return StepResult(f"{message}.")
