"""Quorum checks for moving dedicated masters between zones.

They run before each master stops, and before the temporary master is removed. When a voter leaves, the engine gives its
vote to another master-eligible node (`Reconfigurator`), so with three masters and a temporary one, three can always
vote. Two conditions ensure that: enough master-eligible nodes remain, and every node in the committed voting
configuration is in the cluster.
"""

from __future__ import annotations

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError

_VOTE_S = 60.0
# If one of three fails, the others still have a majority.
_VOTERS_MIN = 3
_REMEDY = (
    "check the voting configuration with GET _cluster/state?filter_path=metadata.cluster_coordination, start the "
    "voting nodes that are down, then try again"
)


async def votes_with(ctx: StepContext, extra: str) -> None:
    """Wait until the temporary master has joined and three other nodes can vote. Raises StepFailedError."""
    await _until_enough(ctx, f"the master {ctx.node.name} cannot be stopped safely now", ctx.away, required=extra)


async def votes_without(ctx: StepContext, extra: str) -> None:
    """Wait until three nodes can vote without the temporary master. Raises StepFailedError if it is still needed."""
    await _until_enough(ctx, f"the temporary master {extra} cannot be removed yet", frozenset({extra}), required=None)


async def _short(ctx: StepContext, leaving: frozenset[str], required: str | None) -> str:
    """Return why fewer than three nodes could vote once `leaving` are gone, or an empty string.

    `required`: a node that must be a master-eligible member of the cluster.
    """
    members = await ctx.engine.nodes()
    voters = {member.name for member in members if member.master_eligible}
    if required is not None and required not in voters:
        return f"{required} is not in the cluster as a master-eligible node"
    if (staying := len(voters - leaving)) < _VOTERS_MIN:
        return f"only {staying} other master-eligible nodes are up, and {_VOTERS_MIN} are required"
    voting = await ctx.engine.voting()  # Elasticsearch 6 has none
    dead = 0 if voting is None else len(voting.config_ids - {member.id for member in members})
    return f"{dead} nodes in the voting configuration are not in the cluster" if dead else ""


async def _until_enough(ctx: StepContext, what: str, leaving: frozenset[str], *, required: str | None) -> None:
    why = ""
    async for _ in ctx.rounds(_VOTE_S):
        try:
            why = await _short(ctx, leaving, required)
        except EngineError as error:
            why = error.message
        if not why:
            return
        await ctx.report({"waiting_for": f"votes: {why}"})
    raise StepFailedError(f"{what}: {why}", evidence={"votes": why}, remedy=_REMEDY)
