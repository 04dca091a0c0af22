"""What every wait for started nodes observes: rolling tasks, full-cluster restarts, reverts and rollbacks."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

from shardlift.engine_logs.join_failures import find_join_problem
from shardlift.errors import DriverError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.nodes.missing_member import (
    advise_discovery_fix,
    diagnose_missing_node,
    require_no_cluster_uuid_mismatch,
)
from shardlift.execution.nodes.process_exit import make_engine_exit_error
from shardlift.messages.formatting import format_names
from shardlift.model import Node
from shardlift.model.observation import Members

FIX_LOGGED_ERROR = (
    "fix that error, which can be on this node or on the others, and restart the changed node; then try again"
)
_LOG_INTERVAL_S = 15.0
_LOG_LINES = 1500  # a few stack traces


class NodeWatch:
    """Watches nodes that have been started, but have not joined yet.

    `progress` is the wait that the sub-step has reported. `problem` quotes the error that a node keeps logging, if any.
    Such an error does not end the wait, because it can also clear by itself.
    """

    def __init__(self, ctx: StepContext, progress: Mapping[str, object] | None = None) -> None:
        self._ctx = ctx
        self._progress = progress
        self._read_at_s = ctx.clock.elapsed_s() + _LOG_INTERVAL_S
        self._reads = 0
        self.problem = ""

    async def check(self, missing: Sequence[Node], *, must_run: bool = True) -> None:
        """Raise StepFailedError if one of the nodes can never join. Otherwise, report what it keeps logging."""
        ctx = self._ctx
        await require_no_cluster_uuid_mismatch(ctx.engine, missing)
        for node in missing if must_run else ():
            if await ctx.hosts.find_process(node) is None:
                where = f" on {node.name}" if ctx.policy.downtime else ""
                remedy = (
                    f"fix the cause shown in the log, {'' if ctx.policy.downtime else 'start the node, '}then try again"
                )
                message = f"the engine process{where} exited before it joined the cluster"
                raise await make_engine_exit_error(ctx, node, message, remedy=remedy)
        await self.read_log(missing)

    async def read_log(self, missing: Sequence[Node]) -> None:
        """Read the log of one node from time to time. They take turns, until one has a problem."""
        ctx, before = self._ctx, self.problem
        if ctx.clock.elapsed_s() < self._read_at_s:
            return
        node = missing[self._reads % len(missing)]
        with suppress(DriverError):  # the wait does not depend on the host
            error = find_join_problem(await ctx.hosts.read_log_tail(node, _LOG_LINES))
            self.problem = error and f"{node.name} keeps logging: {error}"
        self._reads += not self.problem
        self._read_at_s = ctx.clock.elapsed_s() + _LOG_INTERVAL_S
        if self._progress is not None and self.problem != before:
            reasons = filter(None, (str(self._progress["waiting_for"]), self.problem))
            await ctx.report({**self._progress, "waiting_for": "; ".join(reasons)})

    async def make_timeout_error(self, missing: Sequence[Node], members: Members) -> StepFailedError:
        ctx, node = self._ctx, missing[0]
        if members or not ctx.policy.downtime:
            reason = await diagnose_missing_node(ctx.engine, node, ctx.cluster.nodes, members)
        else:
            reason = "the cluster has no master"
        reasons = "; ".join(filter(None, (reason, self.problem)))
        names = format_names([other.name for other in missing]) if ctx.policy.downtime else "the node"
        return StepFailedError(
            f"{names} did not join within {ctx.settings.rejoin_timeout_s:.0f} s{f': {reasons}' if reasons else ''}",
            evidence={"log": list(await ctx.hosts.read_log_tail(node))},
            remedy=await advise_discovery_fix(ctx.hosts, node, members)
            or (
                FIX_LOGGED_ERROR
                if self.problem
                else "check the logs of the node and the elected master, then try again"
            ),
        )
