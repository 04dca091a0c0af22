"""An interceptor that fails calls to the simulated cluster, and kills the calling process before or after them."""

from __future__ import annotations

import random

from shardlift.errors import DriverError, EngineError
from trials.invariants import Invariants
from trials.process import KilledError, Process
from trials.scenario import Rest

_TIMEOUT_S = 10.0
_BUSY = 429
_UNAVAILABLE = 503
_HOST = "host."


class TrialInterceptor:
    """The fault-injecting interceptor of one process. Until `busy_until_s`, all engine calls return 429 or 503."""

    def __init__(self, process: Process, invariants: Invariants, dice: random.Random, rest: Rest) -> None:
        self._process = process
        self._invariants = invariants
        self._dice = dice
        self._rest = rest
        self.busy_until_s = 0.0
        self._answer_lost = False

    async def before(self, call: str, where: str, *, effect: bool) -> None:
        """Inject failures before a call, and check the invariants if it has a side effect.

        Never sleep before a side effect: no time may pass between the lease check and the effect.
        """
        self._alive()
        if effect:
            self._process.point(f"before {call} {where}")
        if call.startswith(_HOST):
            if effect and self._dice.random() < self._rest.host_failure:
                self._invariants.note(f"host: {call} {where} fails")
                raise DriverError(f"{call} of {where} failed: input/output error")
        else:
            await self._engine_before(call, where)
        if effect:
            self._invariants.effect(self._process, call, where)

    async def after(self, call: str, where: str, *, effect: bool) -> None:
        lost, self._answer_lost = self._answer_lost, False
        if effect:
            self._invariants.done(call, where)
            self._process.point(f"after {call} {where}")
        self._alive()
        if lost:
            self._invariants.note(f"network: the answer to {call} {where} is lost")
            await self._process.clock.sleep(_TIMEOUT_S)
            self._alive()
            raise EngineError(f"{call}: no node could answer: no answer within {_TIMEOUT_S:.0f} s")

    async def _engine_before(self, call: str, where: str) -> None:
        now_s = self._process.clock.elapsed_s()
        if now_s < self.busy_until_s:
            status = self._dice.choice((_BUSY, _UNAVAILABLE))
            raise EngineError(f"{call}: no node could answer: {status}", status=status)
        fate = self._dice.random()
        if fate < self._rest.refused:
            raise EngineError(f"{call}: no node could answer: {_UNAVAILABLE}", status=_UNAVAILABLE)
        fate -= self._rest.refused
        if fate < self._rest.lost_request:
            self._invariants.note(f"network: the request {call} {where} is lost")
            await self._process.clock.sleep(_TIMEOUT_S)
            self._alive()
            raise EngineError(f"{call}: no node could answer: no answer within {_TIMEOUT_S:.0f} s")
        self._answer_lost = fate - self._rest.lost_request < self._rest.lost_answer

    def _alive(self) -> None:
        if not self._process.alive:
            raise KilledError
