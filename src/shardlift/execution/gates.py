"""The checks that decide whether work on the next node can start.

A task can wait here indefinitely, because no node is half-upgraded.
"""

from __future__ import annotations

from dataclasses import dataclass

from shardlift.errors import EngineError
from shardlift.execution.context import READING_REST, AbortedError, ClusterContext, StepFailedError, SuspendedError
from shardlift.model import (
    Finding,
    Gates,
    Observation,
    OnBreach,
    Policy,
    Task,
    Wait,
    WaitKind,
    next_opening,
    open_at,
    paused,
)
from shardlift.planning.gates import gate_findings, gates_unknown
from shardlift.text.readable import counted

_PAUSE_LAST_S = 60.0


@dataclass(slots=True)
class NextNode:
    """Checks for an abort, a pause, the maintenance windows and the gates, in that order.

    Operators can change the policy at any time, so every check reloads it.
    """

    context: ClusterContext
    task: Task
    reported: Wait | None = None

    async def allowed(self, node: str) -> None:
        """Wait until work on the node is allowed to start.

        Raises AbortedError, SuspendedError, or StepFailedError if a closed gate has to fail the task.
        """
        gates = (await self._policy()).gates
        if gates is None or not gates.limits:
            return
        began_s = self.context.clock.elapsed_s()
        before, pause_s = await self._read()
        while True:  # bounded by the gates' timeout
            await self.context.clock.sleep(pause_s)
            gates = (await self._policy()).gates
            if gates is None or not gates.limits:
                break
            waited_s = self.context.clock.elapsed_s() - began_s
            now, pause_s = await self._read()
            findings = _closed(gates, before, now)
            if not findings:
                break
            await self._wait_or_stop(node, gates, findings, waited_s)
            before = now
        await self._report(None)

    async def _policy(self) -> Policy:
        self.context.journal.lease.check()
        control = await self.context.journal.control(self.task.id)
        if control.aborting:
            raise AbortedError("an operator aborted the task")
        if control.paused:
            raise SuspendedError(paused(self.task.id))
        windows, now = control.policy.windows, self.context.clock.now()
        if not open_at(windows, now):
            opens = next_opening(windows, now)
            named = " or ".join(str(window) for window in windows)
            reason = f"its maintenance window ({named}), which opens at {opens:%Y-%m-%d %H:%M} UTC"
            raise SuspendedError(Wait(WaitKind.WINDOW, reason, {"task_id": self.task.id}, until=opens))
        return control.policy

    async def _read(self) -> tuple[Observation | EngineError, float]:
        """Return a cluster observation or the error that prevented it, and the seconds to wait before the next one."""
        begun_s = self.context.clock.elapsed_s()
        try:
            seen: Observation | EngineError = await self.context.engine.observe()
        except EngineError as error:
            seen = error
        took_s = self.context.clock.elapsed_s() - begun_s
        return seen, min(max(self.context.settings.gate_interval_s, READING_REST * took_s), _PAUSE_LAST_S)

    async def _wait_or_stop(self, node: str, gates: Gates, findings: tuple[Finding, ...], waited_s: float) -> None:
        seen = "; ".join(f"{one.rule}: {one.subject}: {one.evidence}" for one in findings)
        if gates.on_breach is OnBreach.FAIL:
            raise StepFailedError(
                f"{counted(len(findings), 'gate is', 'gates are')} closed, so {node} cannot start",
                findings=findings,
                remedy="find the cause of the cluster load, then try again",
            )
        evidence = {"task_id": self.task.id, "findings": [one.as_dict() for one in findings]}
        if gates.on_breach is OnBreach.PAUSE or waited_s >= gates.wait_timeout_s:
            waited = f" for {waited_s:.0f} s" if gates.on_breach is OnBreach.WAIT else ""
            reason = f"an operator to reduce the load and resume the task; its gates were closed{waited} ({seen})"
            raise SuspendedError(Wait(WaitKind.PAUSE, reason, evidence), pause=True)
        reason = f"its gates to open ({seen}); the task pauses if they stay closed for {gates.wait_timeout_s:.0f} s"
        await self._report(Wait(WaitKind.GATES, reason, evidence))

    async def _report(self, waits: Wait | None) -> None:
        if waits != self.reported:
            self.reported = waits
            await self.context.journal.waiting(self.task.id, waits)


def _closed(gates: Gates, before: Observation | EngineError, now: Observation | EngineError) -> tuple[Finding, ...]:
    if isinstance(now, EngineError):
        return gates_unknown(gates, now.message)
    if isinstance(before, EngineError):
        return gates_unknown(gates, before.message)
    return gate_findings(before, now, gates)
