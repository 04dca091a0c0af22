"""An interceptor that injects faults into calls to the simulated cluster.

It can make a call fail, or kill the calling process before or after the call.
"""

import random
from typing import Protocol

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.errors import DriverError, EngineError
from trials.invariants import Invariants
from trials.process import KilledError, SimulatedProcess
from trials.scenario import Rest

_TIMEOUT_S = 10.0
_BUSY = 429
_UNAVAILABLE = 503
_HOST = "host."


class StopHooks(Protocol):
    """Callbacks around the stop of a node, which can raise to simulate a lost connection."""

    def before_connection(self, name: str) -> None: ...

    def after_stop(self, name: str) -> None: ...


class TrialInterceptor:
    """The fault-injecting interceptor of one process. Until `busy_until_s`, all engine calls return 429 or 503."""

    def __init__(self, process: SimulatedProcess, invariants: Invariants, dice: random.Random, rest: Rest) -> None:
        self._process = process
        self._invariants = invariants
        self._rng = dice
        self._failure_rates = rest
        self.busy_until_s = 0.0
        self.stop_blocker: StopHooks | None = None
        self._response_lost = False

    async def before_call(self, call: str, where: str, *, effect: bool) -> None:
        """Inject failures before a call, and check the invariants if the call has a side effect.

        This method must not sleep before a side effect, because no time may pass between the caller's lease check and
        the side effect.
        """
        self._require_alive()
        if call == "host.connect":
            if self.stop_blocker is not None:
                self.stop_blocker.before_connection(where)
            return
        if effect:
            self._process.record_crash_point(f"before {call} {where}")
        if call.startswith(_HOST):
            if effect and self._rng.random() < self._failure_rates.host_failure:
                self._invariants.log_event(f"host: {call} {where} fails")
                raise DriverError(f"{call} of {where} failed: input/output error")
        else:
            await self._inject_request_failure(call, where, effect=effect)
        if effect:
            self._invariants.check_side_effect(self._process, call, where)
        else:
            self._invariants.record_read(call)

    async def after_call(self, call: str, where: str, *, effect: bool) -> None:
        lost, self._response_lost = self._response_lost, False
        if effect:
            self._invariants.record_side_effect(call, where)
            self._process.record_crash_point(f"after {call} {where}")
        self._require_alive()
        if call == "host.stop" and self.stop_blocker is not None:
            self.stop_blocker.after_stop(where)
        if lost:
            self._invariants.log_event(f"network: the answer to {call} {where} is lost")
            await self._process.clock.sleep(_TIMEOUT_S)
            self._require_alive()
            raise EngineError(f"{call}: no node could answer: no answer within {_TIMEOUT_S:.0f} s")

    async def _inject_request_failure(self, call: str, where: str, *, effect: bool) -> None:
        now_s = self._process.clock.elapsed_s()
        if now_s < self.busy_until_s:
            status = self._rng.choice((_BUSY, _UNAVAILABLE))
            raise EngineError(f"{call}: no node could answer: {status}", status=status)
        roll = self._rng.random()
        if roll < self._failure_rates.refused:
            raise EngineError(f"{call}: no node could answer: {_UNAVAILABLE}", status=_UNAVAILABLE)
        roll -= self._failure_rates.refused
        if roll < self._failure_rates.lost_request:
            self._invariants.log_event(f"network: the request {call} {where} is lost")
            await self._process.clock.sleep(_TIMEOUT_S)
            self._require_alive()
            error_type = UnknownOutcomeError if effect else EngineError
            raise error_type(f"{call}: no node could answer: no answer within {_TIMEOUT_S:.0f} s")
        self._response_lost = roll - self._failure_rates.lost_request < self._failure_rates.lost_answer

    def _require_alive(self) -> None:
        if not self._process.is_alive:
            raise KilledError
