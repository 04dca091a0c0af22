"""Explains why shard copies are still unassigned after their node has rejoined."""

from __future__ import annotations

import math
from collections import Counter
from contextlib import suppress

from shardlift.engine.explain import setting_behind
from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.model import Decision, Explanation, Observation, ShardCopy
from shardlift.planning.rules.returning import way_to_return
from shardlift.planning.rules.unassigned import waits_for_node
from shardlift.planning.safety import shard_names
from shardlift.text.printed import request
from shardlift.text.readable import some

_RETRY_S = 60.0
# The engine has found a node for the copy, or is still searching. No action is needed.
_PASSING = frozenset({"yes", "throttled", "awaiting_info"})


class Unassigned:
    """Retries the allocation of unassigned shard copies and explains why it fails.

    The engine gives up on a copy after five failed attempts, until a retry is requested. `remedy` belongs to the latest
    explanation.
    """

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._retry_at_s = -math.inf
        self.remedy: str | None = None

    async def explained(self, seen: Observation, copies: tuple[ShardCopy, ...]) -> str:
        """Retry failed allocations, and return the engine's explanation for one of the unassigned copies."""
        ctx, self.remedy = self._ctx, None
        if not copies:
            return "the state of its copies has just changed"
        if ctx.clock.elapsed_s() >= self._retry_at_s:
            ctx.check_lease()
            await ctx.engine.retry_failed()
            self._retry_at_s = ctx.clock.elapsed_s() + _RETRY_S
        copy = min(copies, key=lambda one: (not one.primary, not waits_for_node(one)))
        asked = {"index": copy.index, "shard": copy.shard, "primary": copy.primary}
        self.remedy = f"find the cause with {request('GET _cluster/allocation/explain', body=asked)} and fix it"
        said = f"{len(copies)} shard copies remain unassigned: {some(shard_names(one.group for one in copies))}"
        with suppress(EngineError):  # it may have been assigned by now
            said += await self._reason(seen, await ctx.engine.explain(copy))
        return said

    async def _reason(self, seen: Observation, told: Explanation) -> str:
        if told.can_move in _PASSING:
            self.remedy = None
            return f" (not yet; the engine's decision is {told.can_move})"
        objection = _objection(told, self._ctx.node.name)
        if objection is None:
            return f" (the engine's decision is {told.can_move})"
        setting = setting_behind(objection)
        reason = f"; for {told.index}[{told.shard}] on {objection.node}, the engine reports: {objection.explanation}"
        reason += f"; the setting is {setting}" if setting else ""
        if told.can_move == "allocation_delayed":
            self.remedy = None
            return f"{reason}; the copy is allocated to another node after index.unassigned.node_left.delayed_timeout"
        way = way_to_return(await self._ctx.rule_input(seen), told.index, objection.decider, objection.node or "")
        self.remedy = way or self.remedy
        return reason


def _objection(told: Explanation, node: str) -> Decision | None:
    """Return the allocation decision that keeps the copy off the node.

    If the node already holds another copy of that shard, return the decision for a different node.
    """
    against = [one for one in told.decisions if one.verdict == "NO"]
    taken = {one.node for one in against if one.decider == "same_shard"}
    return min(against, key=lambda one: (one.node in taken, one.node != node), default=None)


async def canary_copies(ctx: StepContext) -> tuple[int, str]:
    """Return the canary's shard copy count and a description of any missing replicas. Raises EngineError.

    A canary that was started manually after its task had failed may have received shards.
    """
    shards = await ctx.engine.shards()
    held = sum(copy.node == ctx.node.name for copy in shards)
    missing = [copy.group for copy in shards if copy.node is None and not copy.primary]
    if not missing:
        return held, ""
    started = Counter(copy.group for copy in shards if copy.serving)
    single = sum(started[group] == 1 for group in set(missing))
    return held, (
        f"{len(missing)} replicas are unassigned until then ({some(shard_names(set(missing)))}), and {single} shards "
        "have only one copy"
    )
