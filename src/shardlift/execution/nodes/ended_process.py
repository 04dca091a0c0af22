"""The error of a sub-step whose engine process has ended by itself."""

from __future__ import annotations

from shardlift.execution.context import StepContext, StepFailedError
from shardlift.model import Node
from shardlift.text.log_cause import cause_in, refused_option


async def engine_ended(ctx: StepContext, node: Node, what: str, *, remedy: str, **evidence: object) -> StepFailedError:
    """Return the error with the cause from the engine's log. `what`: which process ended, and before what."""
    log = list(await ctx.hosts.log_tail(node))
    cause = cause_in(log)
    logged = {"cause": cause.removeprefix(": "), "jvm_option": refused_option(cause)}
    evidence |= {"log": log, **{key: value for key, value in logged.items() if value}}
    return StepFailedError(f"{what}{cause}", evidence=evidence, remedy=remedy)
