"""What an operator and a program have in common when they work on a host.

Shardlift verifies their work in the cluster, and does not rely on what they report.
"""

from __future__ import annotations

from collections.abc import Mapping

from shardlift.errors import EngineError, SameNameError
from shardlift.execution.context import Outcome, StepContext
from shardlift.model import NodeSeen, SubStep


class ByOthers:
    """Skips backup, configuration and plugins: whoever replaces the engine takes care of them."""

    async def backup(self, _ctx: StepContext) -> Outcome:
        return Outcome("Left to the operator or the host command.")

    restore = plugins = finish = backup


async def members_of(ctx: StepContext) -> Mapping[str, NodeSeen] | None:
    """Return the members by name. None if the cluster does not answer: silence does not mean that a node is down."""
    try:
        return {member.name: member for member in await ctx.engine.nodes()}
    except SameNameError:
        raise
    except EngineError:
        return None


def has_stopped(ctx: StepContext, member: NodeSeen | None) -> bool:
    """Whether the process that the safety check has seen is gone. A new one may run already."""
    return member is None or member.ephemeral_id != ctx.evidence_of(SubStep.SAFETY_CHECK).get("ephemeral_id")


async def is_gone(ctx: StepContext, members: Mapping[str, NodeSeen] | None) -> bool:
    """Whether the node has stopped. In a downtime, no cluster is left to say so. Its arrival proves it later."""
    if members is not None:
        return has_stopped(ctx, members.get(ctx.node.name))
    name = ctx.node.name
    return ctx.policy.downtime and (not await ctx.engine.answers(name) or await ctx.engine.is_stray(name))


async def arrival(ctx: StepContext, member: NodeSeen | None) -> Outcome | None:
    """Return the end of the start once the node is in the cluster as a new process with the target version."""
    if member is None or not has_stopped(ctx, member):
        return None
    if (member.engine, member.version) != (ctx.image.engine, ctx.image.version):
        return None
    back = f"The node rejoined running {member.engine} {member.version}"
    if ctx.plan.host is not None:
        await ctx.relocate(_host(member.address))
    elif ctx.node.rest_url is not None:  # adopted: a new container or DHCP may have given it another address
        try:
            place = (await ctx.engine.places()).get(member.name)
        except EngineError:
            place = None
        if place is None:  # it has not answered yet
            return None
        if (address := _host(place[0])) not in {"", ctx.node.address}:
            await ctx.relocate(address)
            return Outcome(f"{back}, at {address} instead of {ctx.node.address}.")
    return Outcome(f"{back}.")


def _host(address: str) -> str:
    """Return the host of an address such as `node-1/10.0.0.1:9200`."""
    return address.rpartition("/")[2].rpartition(":")[0].strip("[]")
