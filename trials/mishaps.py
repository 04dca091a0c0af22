"""Trials in which faults are triggered by events.

The simulated operator sends each request to a process, so faults affect requests too.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import TypeVar

from shardlift.background.loops import Loops
from shardlift.errors import RefusedError, ShardliftError
from shardlift.execution.executor import Event
from shardlift.model import Image
from shardlift.service.service import Service
from shardlift.store.database import StoreError
from trials.outage import Outage
from trials.process import KilledError, Process
from trials.scenario import OUTAGE, Fault, Mishap, Scenario
from trials.trial import Trial

T = TypeVar("T")

_ANSWER_S = 1800.0
_REST_S = 3.0  # with the default, the runner's polling would take a fifth of a trial's time


class MishapTrial(Trial, ABC):
    """A trial that counts the commits and side effects of all processes, and injects faults at given counts.

    `loops`: the background loops that each process runs.
    """

    loops = Loops.RUNNER

    def __init__(
        self, scenario: Scenario, home: Path, template: Path, images: tuple[Image, ...], mishaps: Iterable[Mishap]
    ) -> None:
        super().__init__(scenario, home, template, images)
        self._waiting = list(mishaps)
        if any(one.fault.kind == OUTAGE for one in self._waiting):  # outlasts a lease, as with the default settings
            self.settings = self.settings.model_copy(update={"cluster_lease_s": 12, "cluster_lease_renew_s": 4})
        self._outage = Outage(self.clock)
        self._armed: list[tuple[int, Fault]] = []
        self._points = 0

    @abstractmethod
    def _committed(self) -> str:
        """Check what a process has committed, and return the event's name, or an empty string if it has none."""

    @abstractmethod
    async def _happen(self, fault: Fault) -> None:
        """Inject a cluster or host fault, or send the operator request that the fault names."""

    def _failed(self, what: str, why: str) -> None:
        """Record that a request was refused or has failed."""
        self.invariants.note(f"FAILED {what}: {why}")

    def _journaled(self, event: Event) -> str:
        """Return the event name for the end of a sub-step."""
        return f"sub-step {event.order}"

    def _hops(self) -> int:
        return 0

    # Control plane processes

    def spawn(self, *, reap: bool) -> Process:
        name = f"{'serve' if reap else 'worker'}:{len(self.processes)}"
        process = Process(name, self.path, self._backend, settings=self.settings, clock=self.clock)
        process.on_point = lambda what: self._at_point(process, what)
        process.on_write = self._outage.hold_up
        self.processes.append(process)

        def observe(event: Event) -> None:
            if event.what == "journaled":
                self._event(process, self._journaled(event))

        loops = process.start(reap="serve:" if reap else None, loops=self.loops, rest_s=_REST_S, observer=observe)
        loops.add_done_callback(self._process_ended)
        return process

    def _process_ended(self, work: asyncio.Task[None]) -> None:
        if not work.cancelled() and not isinstance(work.exception(), KilledError):
            self.invariants.violated(f"a process ends by itself: {work.exception()!r}")

    # Fault injection

    def _at_point(self, process: Process, what: str) -> None:
        self._points += 1
        self._event(process, self._committed() if what == "commit" else what.split()[1])

    def _event(self, process: Process, event: str) -> None:
        """Start the countdown of the faults that wait for this event, and inject those that are due."""

        def follows(one: Mishap) -> bool:
            return one.after == event and one.hops <= self._hops()

        self._armed += [(self._points + one.points, one.fault) for one in self._waiting if follows(one)]
        self._waiting = [one for one in self._waiting if not follows(one)]
        due = [fault for point, fault in self._armed if point <= self._points]
        self._armed = [(point, fault) for point, fault in self._armed if point > self._points]
        for fault in due:
            if fault.at_s:
                self._meanwhile(self._later(process, fault))
            else:
                self._cause(process, fault)

    async def _later(self, process: Process, fault: Fault) -> None:
        await self.clock.sleep(fault.at_s)
        self._cause(process, fault)

    def _cause(self, process: Process, fault: Fault) -> None:
        if fault.kind == "killed":
            if process.name.startswith("worker") and process.alive:  # workers are not restarted
                self.invariants.note(f"KILLED {process.name} at its point {process.points}: {process.last_point}")
            self.down_s = fault.for_s
            process.kill()
        elif fault.kind == OUTAGE:
            if not self._outage.left_s:
                self.invariants.note(f"FAULT the database is {fault.value} for {fault.for_s:.0f} s")
                self._outage.begin(fault.for_s, locked=fault.value == "locked")
        elif fault.kind == "frozen":
            self._meanwhile(self._freeze(process, fault.for_s))
        else:
            self._meanwhile(self._happen(fault))

    async def _freeze(self, process: Process, for_s: float) -> None:
        """Freeze a process temporarily. If no other process is running, start one, which keeps running afterward."""
        process.freeze()
        self.invariants.note(f"FAULT {process.name} is frozen")
        if not any(one.alive and one.thawed is None for one in self.processes):
            self.spawn(reap=False)
        await self.clock.sleep(for_s)
        self.invariants.note(f"{process.name} wakes up")
        process.thaw()

    # Operator requests

    async def _ask(self, name: str, request: Callable[[Service], Awaitable[T]]) -> T | None:
        """Send a request to a random process. Return the response, or None if it was refused or the process died."""
        while not (listening := [one for one in self.processes if one.alive and one.listens and one.thawed is None]):
            await self.clock.sleep(1)
        process = self.dice.choice(listening)
        self.invariants.note(f"a person asks {process.name}: {name}")
        answer = process.begin(request)
        self._event(process, "abort" if name.startswith("abort") else "request")
        await asyncio.wait([answer], timeout=_ANSWER_S)
        if not answer.done():
            self.invariants.violated(f"the request to {name} gets no answer")
            return None
        error = KilledError() if answer.cancelled() else answer.exception()
        if error is None:
            return answer.result()
        if not process.alive:
            self.invariants.note(f"no answer: {name}")
        elif isinstance(error, ShardliftError) and not isinstance(error, StoreError):
            findings = error.findings if isinstance(error, RefusedError) else ()
            self._failed(f"the request to {name}", "; ".join((error.message, *map(str, findings))))
        else:
            self.invariants.violated(f"the request to {name} fails: {error!r}")
        return None
