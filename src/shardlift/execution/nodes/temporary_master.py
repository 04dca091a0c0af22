"""Quorum checks for moving dedicated masters between zones.

They run before each master stops, and before the temporary master is removed. When a voter leaves, the engine gives its
vote to another master-eligible node (`Reconfigurator`), so with three masters and a temporary one, three can always
vote. Two conditions ensure that: enough master-eligible nodes remain, and every node in the committed voting
configuration is in the cluster.
"""

from shardlift.errors import EngineError, UnresponsiveMemberError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.nodes.absent_nodes import list_absent_nodes
from shardlift.messages.formatting import pluralize

_VOTING_TIMEOUT_S = 60.0
# If one of three fails, the others still have a majority.
_VOTERS_MIN = 3
_REMEDY = (
    "check the voting configuration with GET _cluster/state?filter_path=metadata.cluster_coordination, start the "
    "voting nodes that are down, then try again"
)


async def wait_for_quorum_with_spare(ctx: StepContext, name: str) -> None:
    """Wait until the temporary master has joined and three other nodes can vote. Raises StepFailedError."""
    await _wait_for_enough_voters(
        ctx, f"the master {ctx.node.name} cannot be stopped safely now", ctx.down_nodes, required=name
    )


async def wait_for_quorum_without_spare(ctx: StepContext, name: str) -> None:
    """Wait until three nodes can vote without the temporary master. Raises StepFailedError if it is still needed."""
    await _wait_for_enough_voters(
        ctx, f"the temporary master {name} cannot be removed yet", frozenset({name}), required=None
    )


async def _find_quorum_problem(ctx: StepContext, leaving: frozenset[str], required: str | None) -> str:
    """Check that three nodes can still vote without the nodes in `leaving`.

    Returns a description of the problem, or an empty string. If `required` is given, that node must also be a
    master-eligible member of the cluster.
    """
    members = await ctx.engine.fetch_all_nodes()
    voters = {member.name for member in members if member.is_master_eligible}
    if required is not None and required not in voters:
        return f"{required} is not in the cluster as a master-eligible node"
    if (staying := len(voters - leaving)) < _VOTERS_MIN:
        others = pluralize(staying, "other master-eligible node is", "other master-eligible nodes are")
        return f"only {others} up, and {_VOTERS_MIN} are required"
    voting = await ctx.engine.fetch_voting_config()  # Elasticsearch 6 has none
    dead = 0 if voting is None else len(voting.config_ids - {member.id for member in members})
    subject = pluralize(dead, "node in the voting configuration is", "nodes in the voting configuration are")
    return f"{subject} not in the cluster" if dead else ""


async def _wait_for_enough_voters(
    ctx: StepContext, description: str, leaving: frozenset[str], *, required: str | None
) -> None:
    """Wait for the votes. While a node is absent, the timeout is extended by up to `safety_timeout_s`."""
    reason = ""
    since_s = ctx.clock.elapsed_s()
    async for _ in ctx.poll_until_timeout(_VOTING_TIMEOUT_S + ctx.settings.safety_timeout_s):
        start_s = ctx.clock.elapsed_s()
        try:
            reason = await _find_quorum_problem(ctx, leaving, required)
            if reason and list_absent_nodes(ctx, await ctx.engine.fetch_members()):
                since_s = since_s if (await ctx.control()).aborting else start_s
        except UnresponsiveMemberError:  # that has its own, longer wait
            raise
        except EngineError as error:
            reason = error.message
        if not reason:
            return
        if start_s - since_s >= _VOTING_TIMEOUT_S:
            break
        await ctx.report({"waiting_for": f"votes: {reason}"})
    raise StepFailedError(f"{description}: {reason}", evidence={"votes": reason}, remedy=_REMEDY)
