"""Explains why shard copies are still unassigned after their node has rejoined."""

import math
from contextlib import suppress

from shardlift.engine.explanations import extract_blocking_setting
from shardlift.engine_logs.failure_cause import remove_stack_frames
from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import Decision, Explanation, Observation, ShardCopy
from shardlift.model.analysis_files import list_analysis_files
from shardlift.planning.rules.reallocation import suggest_reallocation_remedy
from shardlift.planning.rules.unassigned import is_waiting_for_node
from shardlift.planning.safety import format_shard_names

_CHECK_FILES = "fix that error, and check that each data node can read these files in its configuration directory"
_RETRY_INTERVAL_S = 60.0
# The engine has found a node for the copy, or is still searching. No action is needed.
_TRANSIENT_DECISIONS = frozenset({"yes", "throttled", "awaiting_info"})


class UnassignedShardExplainer:
    """Retries the allocation of unassigned shard copies and explains why it fails.

    After five failed attempts, the engine stops allocating a copy until a retry is requested. The `remedy` attribute
    holds the suggested fix for the most recently explained failure, and `is_throttled` whether that copy is queued.
    """

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._retry_at_s = -math.inf
        self.remedy: str | None = None
        self.is_throttled = False

    async def retry_and_explain_primaries(self) -> str:
        """Do the same as `retry_and_explain_allocation` for the unassigned primaries, if there are any."""
        observation = await self._ctx.engine.observe()
        copies = tuple(copy for copy in observation.shards if copy.primary and copy.node is None)
        return await self.retry_and_explain_allocation(observation, copies) if copies else ""

    async def retry_and_explain_allocation(self, observation: Observation, copies: tuple[ShardCopy, ...]) -> str:
        """Retry failed allocations, and return the engine's explanation for one of the unassigned copies."""
        ctx, self.remedy, self.is_throttled = self._ctx, None, False
        if not copies:
            return "the state of its copies has just changed"
        if ctx.clock.elapsed_s() >= self._retry_at_s:
            ctx.check_lease()
            await ctx.engine.retry_failed_allocations()
            self._retry_at_s = ctx.clock.elapsed_s() + _RETRY_INTERVAL_S
        copy = min(copies, key=lambda candidate: (not candidate.primary, not is_waiting_for_node(candidate)))
        body = {"index": copy.index, "shard": copy.shard, "primary": copy.primary}
        self.remedy = f"find the cause with {request('GET _cluster/allocation/explain', body=body)} and fix it"
        message = (
            f"{pluralize(len(copies), 'shard copy remains', 'shard copies remain')} unassigned: "
            f"{format_names(format_shard_names(candidate.group for candidate in copies))}"
        )
        with suppress(EngineError):  # it may have been assigned by now
            message += await self._describe_reason(observation, await ctx.engine.explain_allocation(copy))
        return message

    async def _describe_reason(self, observation: Observation, explanation: Explanation) -> str:
        if explanation.can_move in _TRANSIENT_DECISIONS:
            self.remedy, self.is_throttled = None, explanation.can_move == "throttled"
            return f" (not yet; the engine's decision is {explanation.can_move})"
        objection = _find_blocking_decision(explanation, self._ctx.node.name)
        if explanation.failure and (objection is None or objection.decider == "max_retry"):
            files = _format_analysis_files(observation, explanation.index)
            self.remedy = _CHECK_FILES if files else "fix that error on the shard's node"
            reason = f"; for {explanation.index}[{explanation.shard}], the engine reports: "
            return reason + remove_stack_frames(explanation.failure) + (files and f"; its analyzers read {files}")
        if objection is None:
            return f" (the engine's decision is {explanation.can_move})"
        setting = extract_blocking_setting(objection)
        reason = (
            f"; for {explanation.index}[{explanation.shard}] on {objection.node}, "
            f"the engine reports: {objection.explanation}"
        )
        reason += f"; the setting is {setting}" if setting else ""
        if explanation.can_move == "allocation_delayed":
            self.remedy = None
            return f"{reason}; the copy is allocated to another node after index.unassigned.node_left.delayed_timeout"
        remedy = suggest_reallocation_remedy(
            await self._ctx.build_rule_input(observation), explanation.index, objection.decider, objection.node or ""
        )
        self.remedy = remedy or self.remedy
        return reason


def advise_retry(remedy: str | None) -> str:
    return advise("{}, then try again", remedy or "find the cause with GET _cluster/allocation/explain and fix it")


def _format_analysis_files(observation: Observation, name: str) -> str:
    """Return the files that the index needs. The engines' errors name only the setting."""
    settings = next((index.settings for index in observation.indices if index.name == name), {})
    paths = list_analysis_files(settings)
    return format_names([*map(quote_name, paths)]) if paths else ""


def _find_blocking_decision(explanation: Explanation, node: str) -> Decision | None:
    """Return the allocation decision that keeps the copy off the node.

    If the node already holds another copy of that shard, return the decision for a different node.
    """
    against = [decision for decision in explanation.decisions if decision.verdict == "NO"]
    occupied = {decision.node for decision in against if decision.decider == "same_shard"}
    return min(against, key=lambda decision: (decision.node in occupied, decision.node != node), default=None)
