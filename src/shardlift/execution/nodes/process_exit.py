"""Error reporting for an engine process that exited unexpectedly."""

from contextlib import suppress

from shardlift.engine_logs.failure_cause import find_rejected_jvm_option
from shardlift.errors import DriverError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.model import Node


async def make_engine_exit_error(
    ctx: StepContext, node: Node, description: str, *, remedy: str, **evidence: object
) -> StepFailedError:
    """Build the error for an unexpected engine exit, with the cause that the host recorded.

    `description` describes which process exited, and at what point.
    """
    cause = ""
    with suppress(DriverError):  # the exit is the failure to report, even if the host cannot explain it
        cause = await ctx.hosts.explain_exit(node)
        evidence["log"] = list(await ctx.hosts.read_log_tail(node))
    logged = {"cause": cause, "jvm_option": find_rejected_jvm_option(cause)}
    evidence |= {key: value for key, value in logged.items() if value}
    return StepFailedError(f"{description}: {cause}" if cause else description, evidence=evidence, remedy=remedy)
