"""Sub-step 3: drain client traffic from the node."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from shardlift.errors import HookError
from shardlift.execution.context import Outcome, StepContext, StepFailedError
from shardlift.model import Leftovers, TrafficHook
from shardlift.text.remedy import advise

# A request that is already in transit can arrive right after a poll.
_QUIET_LOOKS = 2


async def traffic_removal(ctx: StepContext) -> Outcome:
    """Remove the node from the load balancer, and wait for its in-flight requests to finish.

    Without a traffic hook, clients have to retry on another node, and Shardlift only reports the open requests.

    Checks first: whether the hook works and applies to this node. May run twice: the undo log tracks removed nodes, and
    a second removal changes nothing.
    """
    hook = ctx.load_balancer.hook
    if ctx.load_balancer.unreadable is not None:
        raise StepFailedError(
            f"the traffic hook cannot be used, so the node was not stopped: {ctx.load_balancer.unreadable}",
            remedy=advise("fix the cause, or set the hook again with `shardlift cluster hook`, then try again"),
        )
    if hook is None:
        in_flight = await ctx.engine.in_flight(ctx.node.name)
        count = "an unknown number of" if in_flight is None else str(in_flight)
        return Outcome(
            f"No traffic hook is configured, so clients must retry elsewhere. {count} requests are in flight.",
            {"in_flight": in_flight},
        )
    if not hook.leads_to(ctx.node):
        return Outcome(f"Not needed: the traffic hook does not apply to nodes of type {ctx.node.instance_type}.")
    await ctx.report({"waiting_for": f"the traffic hook ({hook.kind}) to remove the node from the load balancer"})
    try:
        answer, pools = await ctx.load_balancer.remove(ctx.node, downtime=ctx.policy.downtime)
    except HookError as error:
        raise StepFailedError(
            f"the load balancer is still sending traffic to the node, so it was not stopped: {error.message}",
            evidence={"hook": str(hook.kind)},
            remedy=error.remedy,
        ) from None
    evidence: dict[str, object] = {"hook": str(hook.kind), "hook_said": answer}
    if pools is not None:
        evidence["pools"] = list(pools)
    if await ctx.hosts.process(ctx.node) is None:
        return Outcome(
            f"The node receives no client traffic: {answer}. It is down, so no requests are in flight.", evidence
        )
    return await _wait_for_requests(ctx, hook, answer, evidence)


async def _wait_for_requests(ctx: StepContext, hook: TrafficHook, answer: str, evidence: dict[str, object]) -> Outcome:
    begun_s, quiet, seen = ctx.clock.elapsed_s(), 0, _InFlight(None, None)
    async for left_s in ctx.rounds(hook.in_flight_timeout_s):
        await ctx.unless_aborted("before the node was stopped")
        seen = _InFlight(await ctx.engine.in_flight(ctx.node.name), await _sessions(ctx))
        quiet = quiet + 1 if seen.none else 0
        if quiet >= (_QUIET_LOOKS if left_s else 1):  # nothing is still in transit after the full timeout
            waited_s = ctx.clock.elapsed_s() - begun_s
            more = {**seen.evidence, "waited_s": round(waited_s, 3)}
            return Outcome(
                f"The node receives no client traffic: {answer}. No requests are in flight after {waited_s:.1f} s.",
                evidence | more,
            )
        await ctx.report({"waiting_for": f"in-flight requests to finish: {seen}", **seen.evidence})
    evidence |= {**seen.evidence, "waited_s": round(ctx.clock.elapsed_s() - begun_s, 3)}
    late = f"still in flight after {hook.in_flight_timeout_s:.0f} s: {seen}"
    if ctx.policy.downtime:  # clients that bypass the load balancer can write until the stop without loss
        return Outcome(f"The node receives no new client traffic: {answer}. Note: {late}.", evidence)
    if hook.leftovers is Leftovers.GO_ON:
        return Outcome(
            f"The node receives no new client traffic: {answer}. Note: {late}; the hook is configured to continue.",
            evidence,
        )
    raise StepFailedError(
        f"{late}, so the node was not stopped",
        evidence=evidence,
        remedy="list them with GET _tasks?actions=indices:data/*&detailed, cancel them or wait longer, then try again",
    )


@dataclass(frozen=True, slots=True)
class _InFlight:
    """The number of open requests and load balancer sessions on a node. None means unknown."""

    requests: int | None
    sessions: int | None

    @property
    def none(self) -> bool:
        return self.requests == 0 and not self.sessions

    @property
    def evidence(self) -> Mapping[str, object]:
        known = {} if self.sessions is None else {"balancer_sessions": self.sessions}
        return {"in_flight": self.requests, **known}

    def __str__(self) -> str:
        count = "an unknown number of" if self.requests is None else str(self.requests)
        known = "" if self.sessions is None else f", {self.sessions} load balancer sessions"
        return f"{count} requests{known}"


async def _sessions(ctx: StepContext) -> int | None:
    """Return the node's open load balancer sessions, or 1 if the query fails, so that it is not treated as idle."""
    try:
        return await ctx.load_balancer.sessions(ctx.node)
    except HookError:
        return 1
