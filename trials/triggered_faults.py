"""Trials in which faults are triggered by events.

The simulated operator's requests run inside the simulated Shardlift processes, so faults can also affect a request.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

from shardlift.background.loops import Loops
from shardlift.engine.logins import act_as_operator
from shardlift.errors import RefusedError, ShardliftError
from shardlift.execution.executor import StepEvent
from shardlift.model import Image
from shardlift.service.service import Service
from shardlift.store.database import StoreError
from trials.outage import DatabaseOutage
from trials.process import KilledError, SimulatedProcess
from trials.scenario import OUTAGE, ScenarioFault, TrialScenario, TriggeredFault
from trials.trial import Trial

_REQUEST_TIMEOUT_S = 1800.0
_RUNNER_POLL_S = 3.0  # with the default, the runner's polling would take a fifth of a trial's time


class TriggeredFaultTrial(Trial, ABC):
    """A trial that counts the commits and side effects of all processes, and injects faults at given counts.

    `loops`: the background loops that each process runs.
    """

    loops = Loops.RUNNER

    def __init__(
        self,
        scenario: TrialScenario,
        home: Path,
        template: Path,
        images: tuple[Image, ...],
        mishaps: Iterable[TriggeredFault],
    ) -> None:
        super().__init__(scenario, home, template, images)
        self._waiting = list(mishaps)
        if any(
            triggered_fault.fault.kind == OUTAGE for triggered_fault in self._waiting
        ):  # outlasts a lease, as with the default settings
            self.settings = self.settings.model_copy(update={"cluster_lease_s": 12, "cluster_lease_renew_s": 4})
        self._outage = DatabaseOutage(self.clock)
        self._armed: list[tuple[int, ScenarioFault]] = []
        self._points = 0

    @abstractmethod
    def _handle_commit(self) -> str:
        """Check the database after a commit, and return the name of the event that the commit represents.

        Returns an empty string if the commit is not a named event.
        """

    @abstractmethod
    async def _apply_fault(self, fault: ScenarioFault) -> None:
        """Inject a cluster or host fault, or send the operator request that the fault names."""

    def _handle_failure(self, what: str, reason: str) -> None:
        """Record that a request was refused or has failed."""
        self.invariants.log_event(f"FAILED {what}: {reason}")
        if self.series is not None:
            self.series.check_refusal(reason)

    def _handle_step_end(self, event: StepEvent) -> str:
        """Return the event name for the end of a sub-step."""
        return f"sub-step {event.order}"

    def _count_started_hops(self) -> int:
        return 0

    # Control plane processes

    def spawn(self, *, reap: bool) -> SimulatedProcess:
        name = f"{'serve' if reap else 'worker'}:{len(self.processes)}"
        process = SimulatedProcess(name, self.path, self._build_backend, settings=self.settings, clock=self.clock)
        process.on_point = lambda point: self._handle_crash_point(process, point)
        process.on_write = self._outage.block_write
        self.processes.append(process)

        def observe_event(event: StepEvent) -> None:
            if event.kind == "journaled":
                self._trigger_faults(process, self._handle_step_end(event))

        loops = process.start(
            reap="serve:" if reap else None,
            loops=self.loops,
            min_poll_interval_s=_RUNNER_POLL_S,
            observer=observe_event,
        )
        loops.add_done_callback(self._handle_process_exit)
        return process

    def _handle_process_exit(self, work: asyncio.Task[None]) -> None:
        if not work.cancelled() and not isinstance(work.exception(), KilledError):
            self.invariants.report_violation(f"a process ends by itself: {work.exception()!r}")

    # Fault injection

    def _handle_crash_point(self, process: SimulatedProcess, what: str) -> None:
        self._points += 1
        self._trigger_faults(process, self._handle_commit() if what == "commit" else what.split()[1])

    def _trigger_faults(self, process: SimulatedProcess, event: str) -> None:
        """Start the countdown of the faults that wait for this event, and inject those that are due."""

        def is_triggered(triggered_fault: TriggeredFault) -> bool:
            return triggered_fault.after == event and triggered_fault.hops <= self._count_started_hops()

        self._armed += [
            (self._points + triggered_fault.points, triggered_fault.fault)
            for triggered_fault in self._waiting
            if is_triggered(triggered_fault)
        ]
        self._waiting = [triggered_fault for triggered_fault in self._waiting if not is_triggered(triggered_fault)]
        due = [fault for point, fault in self._armed if point <= self._points]
        self._armed = [(point, fault) for point, fault in self._armed if point > self._points]
        for fault in due:
            if fault.at_s:
                self._run_in_background(self._dispatch_after_delay(process, fault))
            else:
                self._dispatch_fault(process, fault)

    async def _dispatch_after_delay(self, process: SimulatedProcess, fault: ScenarioFault) -> None:
        await self.clock.sleep(fault.at_s)
        self._dispatch_fault(process, fault)

    def _dispatch_fault(self, process: SimulatedProcess, fault: ScenarioFault) -> None:
        if fault.kind == "killed":
            if process.name.startswith("worker") and process.is_alive:  # workers are not restarted
                self.invariants.log_event(f"KILLED {process.name} at its point {process.points}: {process.last_point}")
            self.restart_delay_s = fault.for_s
            process.kill()
        elif fault.kind == OUTAGE:
            if not self._outage.remaining_s:
                self.invariants.log_event(f"FAULT the database is {fault.value} for {fault.for_s:.0f} s")
                self._outage.start(fault.for_s, locked=fault.value == "locked")
        elif fault.kind == "frozen":
            self._run_in_background(self._freeze_process(process, fault.for_s))
        else:
            self._run_in_background(self._apply_fault(fault))

    async def _freeze_process(self, process: SimulatedProcess, for_s: float) -> None:
        """Freeze a process temporarily. If no other process is running, start one, which keeps running afterward."""
        process.freeze()
        self.invariants.log_event(f"FAULT {process.name} is frozen")
        if not any(other.is_alive and other.thawed is None for other in self.processes):
            self.spawn(reap=False)
        await self.clock.sleep(for_s)
        self.invariants.log_event(f"{process.name} wakes up")
        process.resume()

    # Operator requests

    async def _send_request[T](self, name: str, request: Callable[[Service], Awaitable[T]]) -> T | None:
        """Send a request to a random process. Return the response, or None if it was refused or the process died."""
        while not (
            listening := [
                other for other in self.processes if other.is_alive and other.is_listening and other.thawed is None
            ]
        ):
            await self.clock.sleep(1)
        process = self.rng.choice(listening)
        self.invariants.log_event(f"a person asks {process.name}: {name}")
        with act_as_operator():  # as the server does for a request that changes something
            response = process.create_task(request)
        self._trigger_faults(process, "abort" if name.startswith("abort") else "request")
        await asyncio.wait([response], timeout=_REQUEST_TIMEOUT_S)
        if not response.done():
            self.invariants.report_violation(f"the request to {name} gets no answer")
            return None
        error = KilledError() if response.cancelled() else response.exception()
        if error is None:
            return response.result()
        if not process.is_alive:
            self.invariants.log_event(f"no answer: {name}")
        elif isinstance(error, ShardliftError) and not isinstance(error, StoreError):
            findings = error.findings if isinstance(error, RefusedError) else ()
            self._handle_failure(f"the request to {name}", "; ".join((error.message, *map(str, findings))))
        else:
            self.invariants.report_violation(f"the request to {name} fails: {error!r}")
        return None
