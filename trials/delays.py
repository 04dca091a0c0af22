"""Late changes and slow reads, for trials of every kind."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

from shardlift.model import WRITE_BLOCK
from shardlift.simulator.delays import DELAY_MAX_S, Delay
from trials.faults import FaultTarget
from trials.process import get_current_process

_MILD_DELAY_MAX_S = 30.0
_SWAP = "replace_index"
_SWAP_SHARE = 0.7
_KILLED_SHARE = 0.1
_LIFTED_SHARE = 0.3
_PATIENCE_S = (None, 1.0, 10.0)
_READS_S = (0.0, 0.0, 1.0, 7.0, 7.0, _MILD_DELAY_MAX_S)
_SNAPSHOT_S = 240.0


class DelayInjector:
    """Delays some changes, and slows down large reads for a while.

    With `mild`, no delay exceeds 30 s. Otherwise a process may also die while its change is on its way, and someone on
    call may lift the write block of a rebuild.
    """

    def __init__(
        self, trial: FaultTarget, seed: int, start: Callable[[Coroutine[Any, Any, None]], None], *, mild: bool
    ) -> None:
        self._trial = trial
        self._start = start
        self._mild = mild
        self._delays = trial.world.ailments.delays
        self._rng = random.Random(seed ^ 0xDE1A)  # noqa: S311  (seeded for reproducibility)
        self._share = self._rng.choice((0.05, 0.15, 0.4))
        self._lifts_block = not mild and self._rng.random() < _LIFTED_SHARE
        self._has_lifted_block = False
        self._is_active = True

    async def run(self, after_s: float) -> None:
        await self._trial.clock.sleep(after_s)
        self._delays.choose = self._choose_delay
        while self._is_active:
            self._delays.read_s = self._rng.choice(_READS_S)
            self._trial.invariants.log_event(f"large reads take {self._delays.read_s:.0f} s")
            await self._trial.clock.sleep(self._rng.uniform(20, 200))

    async def finish(self) -> None:
        """End the delays, and wait for the changes that are on their way."""
        self._is_active, self._delays.read_s = False, 0.0
        await self._trial.clock.sleep(DELAY_MAX_S)
        if self._has_lifted_block:  # an aborted rebuild cannot delete its copy until the snapshot has ended
            await self._trial.clock.sleep(2 * _SNAPSHOT_S)

    def _choose_delay(self, call: str, where: str) -> Delay | None:
        rng = self._rng
        if call == "begin_reindex" and self._lifts_block and not self._has_lifted_block:
            self._has_lifted_block = True
            self._start(self._lift_write_block())
        if not self._is_active or rng.random() >= (_SWAP_SHARE if call == _SWAP else self._share):
            return None
        late_s = rng.uniform(1, _MILD_DELAY_MAX_S if self._mild else DELAY_MAX_S)
        patience_s = rng.choice(_PATIENCE_S)
        is_in_transit = rng.random() < 1 / 2
        place = "on its way" if is_in_transit else "on the master"
        self._trial.invariants.log_event(f"DELAY {call} {where}: {late_s:.0f} s {place}, patience {patience_s}")
        if not self._mild and rng.random() < _KILLED_SHARE and (process := get_current_process()) is not None:
            asyncio.get_running_loop().call_later(late_s / 2, process.kill, context=Context())
        return Delay(late_s, 0, patience_s) if is_in_transit else Delay(0, late_s, patience_s)

    async def _lift_write_block(self) -> None:
        """Start a snapshot, which makes the swap wait, and let clients write meanwhile."""
        world, clock = self._trial.world, self._trial.clock
        self._trial.invariants.log_event("FAULT a long snapshot starts")
        world.start_snapshot()
        await clock.sleep(_SNAPSHOT_S / 2)
        blocked = [index.name for index in world.indices.values() if index.settings.get(WRITE_BLOCK)]
        for name in blocked:
            self._trial.invariants.log_event(f"FAULT someone on call lifts the write block of {name}")
            world.put_index_setting(name, WRITE_BLOCK, None)
        await clock.sleep(_SNAPSHOT_S / 2)
        self._trial.invariants.log_event("the snapshot has ended")
        world.end_snapshot()
