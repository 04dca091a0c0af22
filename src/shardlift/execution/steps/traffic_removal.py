"""Sub-step 3: drain client traffic from the node."""

from collections.abc import Mapping
from dataclasses import dataclass

from shardlift.errors import HookError
from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.messages.formatting import pluralize
from shardlift.messages.remedy import advise
from shardlift.model import Leftovers, TrafficHook

# A request that is already in transit can arrive right after a poll.
_IDLE_POLLS = 2


async def drain_client_traffic(ctx: StepContext) -> StepResult:
    """Remove the node from the load balancer, and wait for its in-flight requests to finish.

    Without a traffic hook, clients have to retry on another node, and Shardlift only reports the open requests.

    Checks first: whether the hook works and applies to this node. May run twice: the undo log tracks removed nodes, and
    a second removal changes nothing.
    """
    hook = ctx.load_balancer.hook
    if ctx.load_balancer.hook_error is not None:
        raise StepFailedError(
            f"the traffic hook cannot be used, so the node was not stopped: {ctx.load_balancer.hook_error}",
            remedy=advise("fix the cause, or set the hook again with `shardlift cluster hook`, then try again"),
        )
    if hook is None:
        in_flight = await ctx.engine.count_in_flight_requests(ctx.node.name)
        requests = (
            "An unknown number of requests are"
            if in_flight is None
            else pluralize(in_flight, "request is", "requests are")
        )
        return StepResult(
            f"No traffic hook is configured, so clients must retry elsewhere. {requests} in flight.",
            {"in_flight": in_flight},
        )
    if not hook.is_enabled_for(ctx.node):
        return StepResult(f"Not needed: the traffic hook does not apply to nodes of type {ctx.node.instance_type}.")
    await ctx.report({"waiting_for": f"the traffic hook ({hook.kind}) to remove the node from the load balancer"})
    try:
        response, pools = await ctx.load_balancer.remove_node(ctx.node, downtime=ctx.policy.downtime)
    except HookError as error:
        await ctx.output.add(error.output)
        raise StepFailedError(
            f"the load balancer is still sending traffic to the node, so it was not stopped: {error.message}",
            evidence={"hook": str(hook.kind)},
            remedy=ctx.output.extend_remedy(error.remedy),
        ) from None
    evidence: dict[str, object] = {"hook": str(hook.kind), "hook_said": response}
    if pools is not None:
        evidence["pools"] = list(pools)
    if await ctx.hosts.find_process(ctx.node) is None:
        return StepResult(
            f"The node receives no client traffic: {response}. It is down, so no requests are in flight.", evidence
        )
    return await _wait_for_requests(ctx, hook, response, evidence)


async def _wait_for_requests(
    ctx: StepContext, hook: TrafficHook, response: str, evidence: dict[str, object]
) -> StepResult:
    start_s = ctx.clock.elapsed_s()
    idle_polls = 0
    pending = _InFlightCounts(None, None)
    async for left_s in ctx.poll_until_timeout(hook.in_flight_timeout_s):
        await ctx.raise_if_aborted("before the node was stopped")
        pending = _InFlightCounts(await ctx.engine.count_in_flight_requests(ctx.node.name), await _count_sessions(ctx))
        idle_polls = idle_polls + 1 if pending.is_idle else 0
        if idle_polls >= (_IDLE_POLLS if left_s else 1):  # nothing is still in transit after the full timeout
            waited_s = ctx.clock.elapsed_s() - start_s
            wait_evidence = {**pending.evidence, "waited_s": round(waited_s, 3)}
            return StepResult(
                f"The node receives no client traffic: {response}. No requests are in flight after {waited_s:.1f} s.",
                evidence | wait_evidence,
            )
        await ctx.report({"waiting_for": f"in-flight requests to finish: {pending}", **pending.evidence})
    evidence |= {**pending.evidence, "waited_s": round(ctx.clock.elapsed_s() - start_s, 3)}
    late = f"still in flight after {hook.in_flight_timeout_s:.0f} s: {pending}"
    if ctx.policy.downtime:  # clients that bypass the load balancer can write until the stop without loss
        return StepResult(f"The node receives no new client traffic: {response}. Note: {late}.", evidence)
    if hook.leftovers is Leftovers.GO_ON:
        return StepResult(
            f"The node receives no new client traffic: {response}. Note: {late}; the hook is configured to continue.",
            evidence,
        )
    raise StepFailedError(
        f"{late}, so the node was not stopped",
        evidence=evidence,
        remedy="list them with GET _tasks?actions=indices:data/*&detailed, cancel them or wait longer, then try again",
    )


@dataclass(frozen=True, slots=True)
class _InFlightCounts:
    """The number of open requests and load balancer sessions on a node. None means unknown."""

    requests: int | None
    sessions: int | None

    @property
    def is_idle(self) -> bool:
        return self.requests == 0 and not self.sessions

    @property
    def evidence(self) -> Mapping[str, object]:
        known = {} if self.sessions is None else {"balancer_sessions": self.sessions}
        return {"in_flight": self.requests, **known}

    def __str__(self) -> str:
        requests = "an unknown number of requests" if self.requests is None else pluralize(self.requests, "request")
        sessions = "" if self.sessions is None else f", {pluralize(self.sessions, 'load balancer session')}"
        return f"{requests}{sessions}"


async def _count_sessions(ctx: StepContext) -> int | None:
    """Return the number of open load balancer sessions on the node.

    Returns 1 if the query fails, so that the node is not mistaken for idle.
    """
    try:
        return await ctx.load_balancer.count_sessions(ctx.node)
    except HookError:
        return 1
