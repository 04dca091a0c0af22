"""Faults that delay a stop: the connection to the host fails just then, and another node leaves meanwhile."""

import random
from collections.abc import Callable, Coroutine

from shardlift.hosts.protocol import HostUnreachableError
from trials.faults import FaultTarget, inject_faults
from trials.scenario import ScenarioFault

_OUTAGE_S = (3.0, 55.0)  # Shardlift retries for a minute
_ABSENCE_S = (20.0, 120.0)
_BLOCKED_RATIO = 0.5
_ARRIVES_RATIO = 0.25
_DEPARTURE_RATIO = 0.7


class StopBlocker:
    """Cuts the connection to a host when its node is first stopped. The stop arrives before the cut, or does not."""

    def __init__(self, trial: FaultTarget, seed: int, spawn: Callable[[Coroutine[None, None, None]], None]) -> None:
        self._trial = trial
        self._rng = random.Random(seed ^ 0x570B)  # noqa: S311  (seeded for reproducibility)
        self._spawn = spawn
        self._blocked_until_s: dict[str, float] = {}
        self._loses_response: set[str] = set()
        self._has_departure = False

    def before_connection(self, name: str) -> None:
        """Raise HostUnreachableError if the stop does not reach the host."""
        if name not in self._blocked_until_s:
            self._blocked_until_s[name] = 0.0
            if self._rng.random() < _BLOCKED_RATIO:
                self._start_outage(name)
        if self._trial.clock.elapsed_s() < self._blocked_until_s[name] and name not in self._loses_response:
            raise HostUnreachableError(f"the host of {name} is not responding")

    def after_stop(self, name: str) -> None:
        """Raise HostUnreachableError if the response to the stop is lost."""
        if name in self._loses_response:
            self._loses_response.remove(name)
            raise HostUnreachableError(f"the connection to the host of {name} was lost")

    def _start_outage(self, name: str) -> None:
        now_s, outage_s = self._trial.clock.elapsed_s(), self._rng.uniform(*_OUTAGE_S)
        self._trial.invariants.log_event(f"network: the host of {name} is cut off for {outage_s:.0f} s")
        self._blocked_until_s[name] = now_s + outage_s
        nodes = self._trial.world.nodes
        # Spare nodes take no part: a task does not wait for them, and stops them while their own node is down.
        regular = [node.name for node in nodes.values() if node.up and not node.extra]
        others = [] if nodes[name].extra else sorted({*regular} - {name})
        if self._rng.random() < _ARRIVES_RATIO:
            self._loses_response.add(name)
        elif others and not self._has_departure and self._rng.random() < _DEPARTURE_RATIO:
            self._has_departure = True
            at_s = now_s + self._rng.uniform(0, outage_s / 2)
            fault = ScenarioFault(at_s, "member dies", self._rng.choice(others), for_s=self._rng.uniform(*_ABSENCE_S))
            self._spawn(inject_faults(self._trial, (fault,)))
