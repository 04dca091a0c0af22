"""The checks that decide whether work on the next node can start.

A task can wait here indefinitely, because no node is half-upgraded.
"""

from dataclasses import dataclass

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
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_MAX_POLL_INTERVAL_S = 60.0


@dataclass(slots=True)
class NextNodeGate:
    """Checks for an abort, a pause, the maintenance windows and the gates, in that order.

    Operators can change the policy at any time, so every check reloads it.
    """

    context: ClusterContext
    task: Task
    access_wait: AccessWait
    reported: Wait | None = None
    _gates: Gates | None = None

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
            findings = _find_unmet_gate_conditions(gates, before, now)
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
        if control.paused:
            raise SuspendedError(make_pause_wait(self.task.id))
        if self._gates != control.policy.gates and self.reported is not None:
            await self._report_wait(
                None
            )  # as the policy change did, so that a gate that stays closed is reported again
        self._gates = control.policy.gates
        windows = control.policy.windows
        now = self.context.clock.now()
        if not is_window_open(windows, now):
            opens = get_next_window_start(windows, now)
            named = " or ".join(str(window) for window in windows)
            reason = f"its maintenance window ({named}), which opens at {opens:%Y-%m-%d %H:%M} UTC"
            raise SuspendedError(Wait(WaitKind.WINDOW, reason, {"task_id": self.task.id}, until=opens))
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
        details = "; ".join(f"{finding.rule}: {finding.subject}: {finding.evidence}" for finding in findings)
        if gates.on_breach is BreachAction.FAIL:
            raise StepFailedError(
                f"{pluralize(len(findings), 'gate is', 'gates are')} closed, so {node} cannot start",
                findings=findings,
                remedy="find the cause of the cluster load, then try again",
            )
        evidence = {"task_id": self.task.id, "findings": [finding.as_dict() for finding in findings]}
        if gates.on_breach is BreachAction.PAUSE or waited_s >= gates.wait_timeout_s:
            waited = f" for {waited_s:.0f} s" if gates.on_breach is BreachAction.WAIT else ""
            reason = f"an operator to reduce the load and resume the task; its gates were closed{waited} ({details})"
            raise SuspendedError(Wait(WaitKind.PAUSE, reason, evidence), pause=True)
        reason = f"its gates to open ({details}); the task pauses if they stay closed for {gates.wait_timeout_s:.0f} s"
        await self._report_wait(Wait(WaitKind.GATES, reason, evidence))

    async def _report_wait(self, wait: Wait | None) -> None:
        if wait != self.reported:
            self.reported = wait
            await self.context.journal.record_wait(self.task.id, wait)


def _find_unmet_gate_conditions(
    gates: Gates, before: Observation | EngineError, now: Observation | EngineError
) -> tuple[Finding, ...]:
    if isinstance(now, EngineError):
        return report_unknown_gates(gates, now.message)
    if isinstance(before, EngineError):
        return report_unknown_gates(gates, before.message)
    return check_gates(before, now, gates)
