"""Host operations that an operator performs manually (`--by-hand`).

There is no timeout, and the node keeps working normally until it is stopped.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

from shardlift.errors import EngineError, SameNameError, UnresponsiveMemberError
from shardlift.execution.context import (
    AbortedError,
    StepContext,
    StepFailedError,
    StepResult,
    SuspendedError,
)
from shardlift.execution.host_work.external import (
    ExternalOperations,
    check_node_rejoined,
    fetch_members_if_reachable,
    has_node_stopped,
    has_original_process_exited,
)
from shardlift.execution.nodes.join_wait import JOIN_POLL_INTERVAL_S, wait_for_new_member
from shardlift.execution.nodes.missing_member import diagnose_cluster_uuid_mismatch, diagnose_missing_node
from shardlift.execution.nodes.stop_check import fetch_stop_rule_input, find_stop_blocker
from shardlift.execution.shards.late_copies import relocate_new_shards
from shardlift.hosts.services import find_services
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import get_commands, read_remedy
from shardlift.model import (
    ALLOCATION_ENABLE,
    EXCLUDE_NAME,
    ObservedNode,
    Severity,
    SubStep,
    Wait,
    WaitKind,
    make_pause_wait,
)
from shardlift.model.observation import Members
from shardlift.model.task import WITHOUT_DATA
from shardlift.planning.advice.manual_rejection import describe_manual_rejection
from shardlift.planning.advice.manual_upgrade import (
    describe_full_restart_upgrade,
    describe_manual_replacement,
    describe_manual_restart,
    describe_manual_upgrade,
)
from shardlift.planning.installations import add_installations
from shardlift.planning.rules.reallocation import copies_can_return
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

# The copies_can_return rule reads the whole cluster, and an operator may take days.
_RULE_INTERVAL_S = 15.0


class ManualOperations(ExternalOperations):
    """Implements `HostOperations` by showing instructions to an operator and waiting until they are carried out."""

    async def stop(self, ctx: StepContext) -> StepResult:
        instructions = ""
        monitor = _StopMonitor(ctx)
        services = await find_services(ctx.hosts, [ctx.node])
        async for _ in ctx.poll_until_timeout(math.inf):
            await _raise_if_aborted_or_paused(ctx)
            async with _handle_duplicate_node_names(ctx, _raise_if_aborted_or_paused):
                members = await fetch_members_if_reachable(ctx)
                if await has_node_stopped(ctx, members):
                    return StepResult(
                        "The node was stopped manually.",
                        {"todo": instructions, "commands": list(get_commands(instructions))},
                    )
                if members is None:
                    continue
                if not instructions or not ctx.plan.fresh_data:  # a stopping node no longer reports its data paths
                    located = Members(add_installations(members.responding, services))
                    instructions = await _build_instruction(ctx, located.details.get(ctx.node.name))
                if await monitor.can_stop():
                    then = "Shardlift continues when the node has rejoined"
                    await _prompt_operator(
                        ctx, f"you: on {quote_name(ctx.node.name)}, {instructions}. {then}", instructions
                    )
        raise AssertionError("this wait never ends")

    async def replace(self, _ctx: StepContext) -> StepResult:
        return StepResult("Done manually on the host.")

    run_script_and_reboot = replace

    async def start(self, ctx: StepContext) -> StepResult:
        """Wait for the node to rejoin with the target version.

        If the old version starts again, for example after a reboot, the operator is prompted to stop it again.
        """
        instructions = read_remedy(ctx.get_evidence(SubStep.NODE_SHUTDOWN), "todo") or await _build_instruction(
            ctx, None
        )
        monitor = _StopMonitor(ctx)
        async for _ in ctx.poll_until_timeout(math.inf, pause_last_s=JOIN_POLL_INTERVAL_S):
            members = None
            async with _handle_duplicate_node_names(ctx, _fail_if_aborted):
                members = await fetch_members_if_reachable(ctx)
                member = None if members is None else members.details.get(ctx.node.name)
                if result := await check_node_rejoined(ctx, member):
                    return result
                await _fail_if_aborted(ctx)
                if member is not None and has_original_process_exited(ctx, member):
                    if await monitor.can_stop():
                        running = f"{member.engine}:{member.version}"
                        reason = (
                            f"you: {quote_name(ctx.node.name)} rejoined running {running} "
                            f"instead of {ctx.image.reference}"
                        )
                        await _prompt_operator(ctx, f"{reason}: {instructions}", instructions, came_back_as=running)
                elif member is None and (stray := await diagnose_cluster_uuid_mismatch(ctx.engine, ctx.node)):
                    await _prompt_operator(ctx, f"you: {stray}", "", problem=stray, **{WITHOUT_DATA: "true"})
                elif gone := await _find_other_down_nodes(ctx, members):
                    state = "is not responding; if it has stopped," if members is None else "has also stopped;"
                    await _prompt_for_fix(ctx, f"{', '.join(map(quote_name, gone))} {state} start it again immediately")
                elif members is not None and (
                    cause := await diagnose_missing_node(ctx.engine, ctx.node, ctx.cluster.nodes, members)
                ):
                    await _prompt_for_fix(ctx, cause)
                else:
                    await _prompt_operator(
                        ctx, f"{quote_name(ctx.node.name)} to rejoin running {ctx.image.reference}", instructions
                    )
            await wait_for_new_member(ctx, members)
        raise AssertionError("this wait never ends")


class _StopMonitor:
    """Repeatedly checks whether the node can be stopped safely, and tells the operator to wait if it cannot."""

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._problem: str | None = None
        self._held: bool | None = None
        self._read_at_s = -math.inf
        self._no_return: str | None = None
        self._rule_at_s = ctx.clock.elapsed_s() + _RULE_INTERVAL_S

    async def can_stop(self) -> bool:
        ctx = self._ctx
        start_s = self._ctx.clock.elapsed_s()
        if ctx.policy.downtime:
            return True
        if start_s >= self._read_at_s:
            try:
                self._problem = await self._find_stop_blocker()
            except UnresponsiveMemberError as error:
                self._problem = error.message
            self._read_at_s = start_s + POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s)
            await self._toggle_replica_allocation(held=self._problem is None)
        if self._problem is not None:
            await _prompt_for_fix(ctx, f"do not stop {quote_name(ctx.node.name)} yet: {self._problem}")
        return self._problem is None

    async def _find_stop_blocker(self) -> str | None:
        """Return the reason that the node cannot be stopped now, or None if it can.

        As a side effect, this starts relocating the unreplicated shards of new indices off the node.
        """
        ctx = self._ctx
        if ctx.rejected_task_id is not None:  # someone may have removed it
            await ctx.undo_log.add_list_item(EXCLUDE_NAME, ctx.node.name)
        problem = await find_stop_blocker(ctx)
        if problem is not None and not problem.findings:
            return problem.message
        if await ctx.engine.is_snapshot_running():
            return "a snapshot is running, and would be incomplete without the node"
        if problem is None:
            return await self._find_reallocation_blocker()
        late = await relocate_new_shards(ctx)
        if late.leaving:
            return f"Shardlift is waiting for {late.wait_reason}"
        return f"{problem.message}; remedy: {(late.stuck or problem.findings)[0].remedy}"

    async def _find_reallocation_blocker(self) -> str | None:
        if self._ctx.clock.elapsed_s() >= self._rule_at_s:
            findings = copies_can_return(await fetch_stop_rule_input(self._ctx))
            blocker = next((finding for finding in findings if finding.severity is Severity.BLOCK), None)
            self._no_return = (
                None
                if blocker is None
                else f"{blocker.reason}: {blocker.subject} ({blocker.evidence}); remedy: {blocker.remedy}"
            )
            self._rule_at_s = self._ctx.clock.elapsed_s() + _RULE_INTERVAL_S
        return self._no_return

    async def _toggle_replica_allocation(self, *, held: bool) -> None:
        """Disable replica allocation if `held` is true, and restore it otherwise.

        Allocation is disabled only while the node is safe to stop. At other times it must be enabled, so that missing
        replicas can recover.
        """
        if held is self._held:
            return
        self._held = held
        if held and self._ctx.strategy.keeps_data:
            await self._ctx.undo_log.set_value(ALLOCATION_ENABLE, "primaries")
        elif not held:
            await self._ctx.undo_log.revert_changes(key=ALLOCATION_ENABLE)


async def _build_instruction(ctx: StepContext, member: ObservedNode | None) -> str:
    if ctx.rejected_task_id is not None:
        return describe_manual_rejection(member, ctx.image, await _fetch_data_paths(ctx, member))
    if not ctx.needs_replacement:
        return describe_manual_restart(member, ctx.policy, ctx.starts_first)
    if ctx.plan.host is not None or ctx.plan.fresh_data:
        return describe_manual_replacement(
            member, ctx.image, ctx.plan, "" if ctx.plan.host else await _fetch_data_paths(ctx, member)
        )
    if ctx.policy.downtime:
        return describe_full_restart_upgrade(member, ctx.image, ctx.starts_first)
    return describe_manual_upgrade(member, ctx.image, canary=ctx.plan.canary)


async def _fetch_data_paths(ctx: StepContext, member: ObservedNode | None) -> str:
    """Return `path.data` as the running node reports it. Empty if unknown."""
    location = None if member is None else (await ctx.engine.fetch_node_locations()).get(member.name)
    return location[2].get("data", "") if location else ""


async def _prompt_operator(ctx: StepContext, reason: str, instructions: str, **more: str) -> None:
    """Report that the task is waiting for the operator to carry out an instruction."""
    evidence: dict[str, object] = {"task_id": ctx.task_id, "node": ctx.node.name, "todo": instructions, **more}
    evidence["commands"] = list(get_commands(instructions))
    await ctx.report(Wait(WaitKind.HOST, reason, evidence).as_progress())


async def _prompt_for_fix(ctx: StepContext, problem: str) -> None:
    await _prompt_operator(ctx, f"you: {problem}", "", problem=problem)


@asynccontextmanager
async def _handle_duplicate_node_names(
    ctx: StepContext, check_control: Callable[[StepContext], Awaitable[None]]
) -> AsyncIterator[None]:
    """Prompt the operator to rename a node if several nodes have the same name."""
    try:
        yield
    except SameNameError as error:
        await check_control(ctx)
        await _prompt_for_fix(ctx, f"{error.message}. {error.remedy}")


async def _raise_if_aborted_or_paused(ctx: StepContext) -> None:
    """Raise AbortedError or SuspendedError if an operator requested it while the node is still running."""
    control = await ctx.control()
    if control.aborting:
        raise AbortedError("an operator aborted the task before the node was stopped")
    if control.paused:
        # The node serves normally while the task is paused. If the cluster does not respond, the pause starts later.
        with suppress(EngineError):
            await ctx.undo_log.revert_changes(key=ALLOCATION_ENABLE)
            await ctx.load_balancer.restore_all_nodes()
            raise SuspendedError(make_pause_wait(ctx.task_id))


async def _fail_if_aborted(ctx: StepContext) -> None:
    """Raise StepFailedError if an abort was requested.

    The task cannot end cleanly at this point, because the node is down and may be unable to start.
    """
    if (await ctx.control()).aborting:
        raise StepFailedError(
            f"an operator aborted the task before {quote_name(ctx.node.name)} "
            f"had rejoined running {ctx.image.reference}",
            remedy=f"start {quote_name(ctx.node.name)}, then start a new upgrade",
        )


async def _find_other_down_nodes(ctx: StepContext, members: Members | None) -> list[str]:
    """Return the other nodes that are down. If there is no master, query each node directly."""
    others = [node.name for node in ctx.cluster.nodes if node.name not in ctx.down_nodes]
    if members is not None:
        return [name for name in others if name not in members]
    responses = await asyncio.gather(*map(ctx.engine.is_reachable, others))
    return [name for name, responded in zip(others, responses, strict=True) if not responded]
