"""Host operations that an operator performs manually (`--by-hand`).

There is no timeout, and the node keeps working normally until it is stopped.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress

from shardlift.errors import EngineError, SameNameError
from shardlift.execution.context import (
    READING_REST,
    AbortedError,
    Outcome,
    StepContext,
    StepFailedError,
    SuspendedError,
)
from shardlift.execution.host_work.by_others import ByOthers, arrival, has_stopped, is_gone, members_of
from shardlift.execution.nodes.joining import JOIN_PAUSE_S, another_joins
from shardlift.execution.nodes.missing_member import why_missing, why_stray
from shardlift.execution.nodes.stop_check import rule_input_for_stop, why_not_stop
from shardlift.execution.shards.late_copies import move_late_copies
from shardlift.model import ALLOCATION_ENABLE, EXCLUDE_NAME, NodeSeen, Severity, SubStep, Wait, WaitKind, paused
from shardlift.model.task import WITHOUT_DATA
from shardlift.planning.advice.by_hand import (
    downtime_instruction,
    instruction,
    replacement_instruction,
    restart_instruction,
)
from shardlift.planning.advice.by_hand_back import rejection_instruction
from shardlift.planning.rules.returning import copies_can_return
from shardlift.text.printed import named
from shardlift.text.remedy import get_commands, read_remedy

# The copies_can_return rule reads the whole cluster, and an operator may take days.
_RULE_S = 15.0


class ByHand(ByOthers):
    """Implements `HostWork` by showing instructions to an operator and waiting until they are carried out."""

    async def stop(self, ctx: StepContext) -> Outcome:
        todo, watch = "", _Watch(ctx)
        async for _ in ctx.rounds(math.inf):
            await _respect_wishes(ctx)
            async with _asking(ctx, _respect_wishes):
                members = await members_of(ctx)
                if await is_gone(ctx, members):
                    return Outcome(
                        "The node was stopped manually.", {"todo": todo, "commands": list(get_commands(todo))}
                    )
                if members is None:
                    continue
                if not todo or not ctx.plan.fresh_data:  # a stopping node no longer reports its data paths
                    todo = await _todo(ctx, members.get(ctx.node.name))
                if await watch.may_stop():
                    then = "Shardlift continues when the node has rejoined"
                    await _ask(ctx, f"you: on {named(ctx.node.name)}, {todo}. {then}", todo)
        raise AssertionError("this wait never ends")

    async def replace(self, _ctx: StepContext) -> Outcome:
        return Outcome("Done manually on the host.")

    script_and_reboot = replace

    async def start(self, ctx: StepContext) -> Outcome:
        """Wait for the node to rejoin with the target version.

        If the old version starts again, for example after a reboot, the operator is prompted to stop it again.
        """
        todo, watch = read_remedy(ctx.evidence_of(SubStep.NODE_SHUTDOWN), "todo") or await _todo(ctx, None), _Watch(ctx)
        async for _ in ctx.rounds(math.inf, pause_last_s=JOIN_PAUSE_S):
            members = None
            async with _asking(ctx, _respect_abort):
                members = await members_of(ctx)
                member = None if members is None else members.get(ctx.node.name)
                if back := await arrival(ctx, member):
                    return back
                await _respect_abort(ctx)
                if member is not None and has_stopped(ctx, member):
                    if await watch.may_stop():
                        running = f"{member.engine}:{member.version}"
                        reason = (
                            f"you: {named(ctx.node.name)} rejoined running {running} instead of {ctx.image.reference}"
                        )
                        await _ask(ctx, f"{reason}: {todo}", todo, came_back_as=running)
                elif member is None and (stray := await why_stray(ctx.engine, ctx.node)):
                    await _ask(ctx, f"you: {stray}", "", problem=stray, **{WITHOUT_DATA: "true"})
                elif gone := await _others_down(ctx, members):
                    state = "is not responding; if it has stopped," if members is None else "has also stopped;"
                    await _ask_to_fix(ctx, f"{', '.join(map(named, gone))} {state} start it again immediately")
                elif members is not None and (
                    why := await why_missing(ctx.engine, ctx.node, ctx.cluster.nodes, members)
                ):
                    await _ask_to_fix(ctx, why)
                else:
                    await _ask(ctx, f"{named(ctx.node.name)} to rejoin running {ctx.image.reference}", todo)
            await another_joins(ctx, members)
        raise AssertionError("this wait never ends")


class _Watch:
    """Repeatedly checks whether the node can be stopped safely, and tells the operator to wait if it cannot."""

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._problem: str | None = None
        self._held: bool | None = None
        self._read_at_s = -math.inf
        self._no_return: str | None = None
        self._rule_at_s = ctx.clock.elapsed_s() + _RULE_S

    async def may_stop(self) -> bool:
        ctx, begun_s = self._ctx, self._ctx.clock.elapsed_s()
        if ctx.policy.downtime:
            return True
        if begun_s >= self._read_at_s:
            self._problem = await self._read_problem()
            self._read_at_s = begun_s + READING_REST * (ctx.clock.elapsed_s() - begun_s)
            await self._hold(held=self._problem is None)
        if self._problem is not None:
            await _ask_to_fix(ctx, f"do not stop {named(ctx.node.name)} yet: {self._problem}")
        return self._problem is None

    async def _read_problem(self) -> str | None:
        """Return why the node cannot stop now, or None. Also starts relocating the last copies of new indices."""
        ctx = self._ctx
        if ctx.rejects is not None:  # someone may have removed it
            await ctx.undo_log.add_token(EXCLUDE_NAME, ctx.node.name)
        problem = await why_not_stop(ctx)
        if problem is not None and not problem.findings:
            return problem.message
        if await ctx.engine.snapshot_runs():
            return "a snapshot is running, and would be incomplete without the node"
        if problem is None:
            return await self._copies_would_not_return()
        late = await move_late_copies(ctx)
        if late.leaving:
            return f"Shardlift is waiting for {late.waiting_for}"
        return f"{problem.message}; remedy: {(late.stuck or problem.findings)[0].remedy}"

    async def _copies_would_not_return(self) -> str | None:
        if self._ctx.clock.elapsed_s() >= self._rule_at_s:
            findings = copies_can_return(await rule_input_for_stop(self._ctx))
            found = next((one for one in findings if one.severity is Severity.BLOCK), None)
            self._no_return = (
                None if found is None else f"{found.reason}: {found.subject} ({found.evidence}); remedy: {found.remedy}"
            )
            self._rule_at_s = self._ctx.clock.elapsed_s() + _RULE_S
        return self._no_return

    async def _hold(self, *, held: bool) -> None:
        """Hold or release shard allocation.

        It is held only while the node can stop. Otherwise missing replicas could not recover.
        """
        if held is self._held:
            return
        self._held = held
        if held and self._ctx.strategy.keeps_data:
            await self._ctx.undo_log.set_value(ALLOCATION_ENABLE, "primaries")
        elif not held:
            await self._ctx.undo_log.restore(key=ALLOCATION_ENABLE)


async def _todo(ctx: StepContext, member: NodeSeen | None) -> str:
    if ctx.rejects is not None:
        return rejection_instruction(member, ctx.image, await _data_paths(ctx, member))
    if not ctx.replaced:
        return restart_instruction(member, ctx.policy)
    if ctx.plan.host is not None or ctx.plan.fresh_data:
        return replacement_instruction(
            member, ctx.image, ctx.plan, "" if ctx.plan.host else await _data_paths(ctx, member)
        )
    if ctx.policy.downtime:
        return downtime_instruction(member, ctx.image)
    return instruction(member, ctx.image, canary=ctx.plan.canary)


async def _data_paths(ctx: StepContext, member: NodeSeen | None) -> str:
    """Return `path.data` as the running node reports it. Empty if unknown."""
    place = None if member is None else (await ctx.engine.places()).get(member.name)
    return place[2].get("data", "") if place else ""


async def _ask(ctx: StepContext, reason: str, todo: str, **more: str) -> None:
    """Report that the task is waiting for the operator to carry out an instruction."""
    evidence: dict[str, object] = {"task_id": ctx.task_id, "node": ctx.node.name, "todo": todo, **more}
    evidence["commands"] = list(get_commands(todo))
    await ctx.report(Wait(WaitKind.HOST, reason, evidence).as_progress())


async def _ask_to_fix(ctx: StepContext, problem: str) -> None:
    await _ask(ctx, f"you: {problem}", "", problem=problem)


@asynccontextmanager
async def _asking(ctx: StepContext, respect: Callable[[StepContext], Awaitable[None]]) -> AsyncIterator[None]:
    """Prompt the operator to rename a node if several nodes have the same name."""
    try:
        yield
    except SameNameError as error:
        await respect(ctx)
        await _ask_to_fix(ctx, f"{error.message}. {error.remedy}")


async def _respect_wishes(ctx: StepContext) -> None:
    """Raise AbortedError or SuspendedError if an operator requested it while the node is still running."""
    control = await ctx.control()
    if control.aborting:
        raise AbortedError("an operator aborted the task before the node was stopped")
    if control.paused:
        # The node serves normally while the task is paused. If the cluster does not respond, the pause starts later.
        with suppress(EngineError):
            await ctx.undo_log.restore(key=ALLOCATION_ENABLE)
            await ctx.load_balancer.restore()
            raise SuspendedError(paused(ctx.task_id))


async def _respect_abort(ctx: StepContext) -> None:
    """Fail the task if an abort was requested. The node is down, and it may be impossible to start it."""
    if (await ctx.control()).aborting:
        raise StepFailedError(
            f"an operator aborted the task before {named(ctx.node.name)} had rejoined running {ctx.image.reference}",
            remedy=f"start {named(ctx.node.name)}, then start a new upgrade",
        )


async def _others_down(ctx: StepContext, members: Mapping[str, NodeSeen] | None) -> list[str]:
    """Return the other nodes that are down. If there is no master, query each node directly."""
    others = [node.name for node in ctx.cluster.nodes if node.name not in ctx.away]
    if members is not None:
        return [name for name in others if name not in members]
    answers = await asyncio.gather(*map(ctx.engine.answers, others))
    return [name for name, answer in zip(others, answers, strict=True) if not answer]
