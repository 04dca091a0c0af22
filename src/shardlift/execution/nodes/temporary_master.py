"""Votes while masters without data change zones: checked before each master stops, and before the temporary one goes.

If a voter leaves, the engine gives its vote to another master-eligible node (`Reconfigurator`). So with three masters
and a temporary one, three can always vote. Two checks make sure of that: enough master-eligible nodes stay, and each
node of the committed voting configuration is in the cluster.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.model import NodeSeen

_VOTE_S = 60.0
# If one of three fails, the others still have a majority.
_VOTERS_MIN = 3
_REMEDY = (
    "check the voting configuration with GET _cluster/state?filter_path=metadata.cluster_coordination, start the "
    "voting nodes that are down, then try again"
)


async def votes_with(ctx: StepContext, extra: str) -> None:
    """Wait until the temporary master has joined and three can vote without the node. Raises StepFailedError."""

    async def short() -> str:
        members = await ctx.engine.nodes()
        if not any(member.name == extra and member.master_eligible for member in members):
            return f"{extra} is not in the cluster as a master-eligible node"
        return await _short(ctx, members, staying=_voters(members) - ctx.away)

    await _until_enough(ctx, short, f"the master {ctx.node.name} cannot be stopped safely now")


async def votes_without(ctx: StepContext, extra: str) -> None:
    """Wait until three can vote without the temporary master. Raises StepFailedError if it is still needed."""

    async def short() -> str:
        members = await ctx.engine.nodes()
        return await _short(ctx, members, staying=_voters(members) - {extra})

    await _until_enough(ctx, short, f"the temporary master {extra} cannot be removed yet")


async def _short(ctx: StepContext, members: tuple[NodeSeen, ...], *, staying: frozenset[str]) -> str:
    """Return why fewer than three of these nodes can vote, or ""."""
    if len(staying) < _VOTERS_MIN:
        return f"only {len(staying)} other master-eligible nodes are up, and {_VOTERS_MIN} are required"
    dead = await _dead(ctx, members)
    return f"{dead} nodes in the voting configuration are not in the cluster" if dead else ""


async def _dead(ctx: StepContext, members: tuple[NodeSeen, ...]) -> int:
    """Return how many nodes of the committed voting configuration are not in the cluster."""
    voting = await ctx.engine.voting()
    if voting is None:
        return 0  # Elasticsearch 6 has none
    return len(voting.config_ids - {member.id for member in members})


async def _until_enough(ctx: StepContext, short: Callable[[], Awaitable[str]], what: str) -> None:
    why = ""
    async for _ in ctx.rounds(_VOTE_S):
        try:
            why = await short()
        except EngineError as error:
            why = error.message
        if not why:
            return
        await ctx.report({"waiting_for": f"votes: {why}"})
    raise StepFailedError(f"{what}: {why}", evidence={"votes": why}, remedy=_REMEDY)


def _voters(members: tuple[NodeSeen, ...]) -> frozenset[str]:
    return frozenset(member.name for member in members if member.master_eligible)
