"""The error of a sub-step whose engine process has ended by itself."""

from __future__ import annotations

from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.nodes.log_cause import cause_in
from shardlift.model import Node


async def engine_ended(ctx: StepContext, node: Node, what: str, *, remedy: str, **evidence: object) -> StepFailedError:
    """Return the error with the cause from the engine's log. `what`: which process ended, and before what."""
    log = list(await ctx.hosts.log_tail(node))
    return StepFailedError(f"{what}{cause_in(log)}", evidence={**evidence, "log": log}, remedy=remedy)
