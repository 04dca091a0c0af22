"""Waiting for the security plugin of a node that has joined the cluster."""

from collections.abc import Mapping

from shardlift.execution.context import StepContext, StepFailedError
from shardlift.model import ObservedNode

_POLL_INTERVAL_S = 0.5


async def wait_for_security_plugin(ctx: StepContext, member: ObservedNode, progress: Mapping[str, object]) -> None:
    """Wait until the node can authenticate clients. Raises StepFailedError after `rejoin_timeout_s`.

    The node start does not prove this. The admin certificate works earlier than any other account, and a node that the
    operator starts only has to join the cluster.
    """
    if not await ctx.engine.is_security_starting(member):
        return
    await ctx.report({**progress, "waiting_for": "the security plugin to initialize"})
    async for _ in ctx.poll_until_timeout(ctx.settings.rejoin_timeout_s, pause_last_s=_POLL_INTERVAL_S):
        if not await ctx.engine.is_security_starting(member) and await ctx.engine.is_reachable(member.name):
            return
    raise StepFailedError(
        f"the security plugin did not initialize within {ctx.settings.rejoin_timeout_s:.0f} s, "
        "so the node cannot authenticate clients",
        remedy="check the node's log and the health of the security index, then try again",
    )
