"""Sub-step 1: evaluate the safety rules again, right before the node stops."""

from __future__ import annotations

from shardlift.execution.context import READING_REST, Outcome, StepContext, StepFailedError
from shardlift.execution.nodes.stop_check import rule_input_for_stop
from shardlift.execution.shards.late_copies import move_late_copies
from shardlift.model import Finding, Health, Observation, Severity
from shardlift.planning.rules.lists import check_node
from shardlift.text.readable import counted

# Findings of these rules can clear without intervention, such as shards pinned for a shrink. A red cluster gets less
# time than the others.
_PASSING = frozenset(
    {
        "cluster_healthy",
        "cluster_state_at_rest",
        "copies_can_return",
        "load_low",
        "no_running_snapshot",
        "no_running_work",
    }
)
_LAST_COPY = "last_started_copy"


async def safety_check(ctx: StepContext) -> Outcome:
    """Evaluate every node rule on a fresh observation, and record the node's identity.

    If only transient conditions such as a snapshot block the stop, the sub-step waits for a limited time. Any other
    finding of severity `block` fails the task.

    Checks first: whether our cluster settings are still in effect. May run twice: apart from these settings, it only
    moves the last copies of new indices. A resumed task repeats it, because the earlier result may be outdated.
    """
    notes = await ctx.undo_log.reassert()
    seen, findings = await _wait_for_rules(ctx)
    notes = *notes, *(str(finding) for finding in findings)
    noted = f" Note: {'; '.join(notes)}." if notes else ""
    outcome = f"All checks passed: the cluster is {seen.health.status}, and its master is {seen.elected}.{noted}"
    member = seen.node(ctx.node.name)
    if member is None:
        return Outcome(outcome)
    return Outcome(outcome, {"ephemeral_id": member.ephemeral_id, "node_id": member.id, "version": str(member.version)})


async def _wait_for_rules(ctx: StepContext) -> tuple[Observation, tuple[Finding, ...]]:
    """Poll until no rule blocks, and return that observation with its warnings. Raises StepFailedError."""
    blocking: tuple[Finding, ...] = ()
    look_at_s, red_since_s = ctx.clock.elapsed_s(), None
    async for left_s in ctx.rounds(ctx.settings.safety_timeout_s):
        await ctx.unless_aborted("before the node was stopped")
        begun_s = ctx.clock.elapsed_s()
        if left_s and begun_s < look_at_s:
            continue
        asked = await rule_input_for_stop(ctx)
        seen, findings = asked.seen, check_node(asked)
        blocking = tuple(finding for finding in findings if finding.severity is Severity.BLOCK)
        if not blocking:
            return seen, findings
        now_s = ctx.clock.elapsed_s()
        red_since_s = None if seen.health.status is not Health.RED else red_since_s or now_s
        lasting = red_since_s is not None and begun_s - red_since_s >= ctx.settings.drain_stalled_s
        reason = None if lasting else await _passing(ctx, blocking)
        if reason is None:
            break
        await ctx.report({"waiting_for": reason, "findings": [finding.as_dict() for finding in blocking]})
        look_at_s = now_s + READING_REST * (now_s - begun_s)
    raise StepFailedError(
        f"{counted(len(blocking), 'check')} failed, so the node cannot be stopped now",
        findings=blocking,
        remedy=blocking[0].remedy,
    )


async def _passing(ctx: StepContext, blocking: tuple[Finding, ...]) -> str | None:
    """Return what to wait for, or None if waiting cannot clear the blocking findings.

    Starts relocating the last copies of new indices once nothing else blocks.
    """
    rules = {finding.rule for finding in blocking}
    if rules == {_LAST_COPY} and ctx.plan.moves_last_copies:
        late = await move_late_copies(ctx)
        if late.leaving:
            return late.waiting_for
        if late.stuck:
            return None
    if not rules <= _PASSING | ({_LAST_COPY} if ctx.plan.moves_last_copies else set()):
        return None
    return f"{blocking[0].reason} ({blocking[0].evidence}); {blocking[0].remedy}"
