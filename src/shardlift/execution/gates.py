"""The checks that decide whether work on the next node can start.

A task can wait here indefinitely, because no node is half-upgraded.
"""

from dataclasses import dataclass
from datetime import datetime

from shardlift.errors import EngineError
from shardlift.execution.access_wait import AccessWait
from shardlift.execution.context import AbortedError, ClusterContext, StepFailedError, SuspendedError
from shardlift.messages.formatting import pluralize
from shardlift.model import (
    BreachAction,
    Finding,
    Gates,
    Observation,
    Policy,
    Task,
    Wait,
    WaitKind,
    get_next_window_start,
    is_window_open,
    make_pause_wait,
)
from shardlift.planning.gates import check_gates, report_unknown_gates
from shardlift.store.journal import TaskControlState
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_MAX_POLL_INTERVAL_S = 60.0


@dataclass(slots=True)
class NextNodeGate:
    """Checks for an abort, a pause, the maintenance windows and the gates, in that order.

    Operators can change the policy at any time, so every check reloads it. `gates` are the latest that it has seen.
    """

    context: ClusterContext
    task: Task
    access_wait: AccessWait
    reported: Wait | None = None
    gates: Gates | None = None

    async def wait_until_allowed(self, node: str) -> None:
        """Wait until work on the node is allowed to start.

        Raises AbortedError, SuspendedError, or StepFailedError if a closed gate has to fail the task.
        """
        gates = (await self._load_and_enforce_policy()).gates
        if gates is None or not gates.limits:
            return
        start_s = self.context.clock.elapsed_s()
        before, pause_s = await self._observe_cluster()
        while True:  # bounded by the gates' timeout
            await self.context.clock.sleep(pause_s)
            gates = (await self._load_and_enforce_policy()).gates
            if gates is None or not gates.limits:
                break
            waited_s = self.context.clock.elapsed_s() - start_s
            now, pause_s = await self._observe_cluster()
            findings = find_unmet_gate_conditions(gates, before, now)
            if not findings:
                break
            await self._handle_unmet_gate_conditions(node, gates, findings, waited_s)
            before = now
        await self._report_wait(None)

    async def _load_and_enforce_policy(self) -> Policy:
        self.context.journal.lease.check()
        control = await self.context.journal.load_control_state(self.task.id)
        if control.aborting:
            raise AbortedError("an operator aborted the task")
        require_start_allowed(self.task.id, control, self.context.clock.now())
        if self.gates != control.policy.gates and self.reported is not None:
            # As the policy change did, so that a gate that stays closed is reported again.
            await self._report_wait(None)
        self.gates = control.policy.gates
        return control.policy

    async def _observe_cluster(self) -> tuple[Observation | EngineError, float]:
        """Return a cluster observation or the error that prevented it, and the seconds to wait before the next one."""
        start_s = self.context.clock.elapsed_s()
        try:
            observation: Observation | EngineError = await self.context.engine.observe()
        except EngineError as error:
            observation = error
        took_s = self.context.clock.elapsed_s() - start_s
        await self.access_wait.wait()
        return observation, min(
            max(self.context.settings.gate_interval_s, POLL_IDLE_FACTOR * took_s), _MAX_POLL_INTERVAL_S
        )

    async def _handle_unmet_gate_conditions(
        self, node: str, gates: Gates, findings: tuple[Finding, ...], waited_s: float
    ) -> None:
        if gates.on_breach is BreachAction.FAIL:
            raise StepFailedError(
                f"{pluralize(len(findings), 'gate is', 'gates are')} closed, so {node} cannot start",
                findings=findings,
                remedy="find the cause of the cluster load, then try again",
            )
        wait = describe_closed_gates(self.task.id, gates, findings, waited_s)
        if wait.kind is WaitKind.PAUSE:
            raise SuspendedError(wait, pause=True)
        await self._report_wait(wait)

    async def _report_wait(self, wait: Wait | None) -> None:
        if wait != self.reported:
            self.reported = wait
            await self.context.journal.record_wait(self.task.id, wait)


def require_start_allowed(task_id: str, control: TaskControlState, now: datetime) -> None:
    """Raise SuspendedError if a pause or the maintenance windows forbid work on a further node."""
    if wait := find_hold(task_id, control.policy, now, is_paused=control.paused):
        raise SuspendedError(wait)


def find_hold(ref: str, policy: Policy, now: datetime, *, is_paused: bool) -> Wait | None:
    """Return the wait that a pause or the maintenance windows impose. `ref` is the task, or else the cluster."""
    if is_paused:
        return make_pause_wait(ref)
    if is_window_open(policy.windows, now):
        return None
    opens = get_next_window_start(policy.windows, now)
    named = " or ".join(str(window) for window in policy.windows)
    reason = f"its maintenance window ({named}), which opens at {opens:%Y-%m-%d %H:%M} UTC"
    return Wait(WaitKind.WINDOW, reason, {"task_id": ref}, until=opens)


def describe_closed_gates(ref: str, gates: Gates, findings: tuple[Finding, ...], waited_s: float) -> Wait:
    """Return the wait at closed gates, which is a pause once the policy allows no further waiting."""
    details = "; ".join(f"{finding.rule}: {finding.subject}: {finding.evidence}" for finding in findings)
    evidence = {"task_id": ref, "findings": [finding.as_dict() for finding in findings]}
    if gates.on_breach is not BreachAction.WAIT or waited_s >= gates.wait_timeout_s:
        waited = f" for {waited_s:.0f} s" if gates.on_breach is BreachAction.WAIT else ""
        reason = f"an operator to reduce the load and resume the task; its gates were closed{waited} ({details})"
        return Wait(WaitKind.PAUSE, reason, evidence)
    reason = f"its gates to open ({details}); the task pauses if they stay closed for {gates.wait_timeout_s:.0f} s"
    return Wait(WaitKind.GATES, reason, evidence)


def find_unmet_gate_conditions(
    gates: Gates, before: Observation | EngineError, now: Observation | EngineError
) -> tuple[Finding, ...]:
    if isinstance(now, EngineError):
        return report_unknown_gates(gates, now.message)
    if isinstance(before, EngineError):
        return report_unknown_gates(gates, before.message)
    return check_gates(before, now, gates)
