"""The trials whose summaries are checked: rolling tasks with a slow operator, upgrade paths, and recoveries."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from shardlift.errors import RefusedError
from shardlift.model import BreachAction, Gates, Policy, Task, WaitKind
from shardlift.model.requests import PolicyChange
from shardlift.service.service import Service
from trials.paths.scenario import generate_path_scenario
from trials.paths.trial import PathTrial
from trials.recovery.scenario import generate_recovery_scenario
from trials.recovery.trial import RecoveryTrial
from trials.scenario import Rest, TrialScenario, flip_coin, generate_scenario, has_ailments, has_delays
from trials.summaries.watcher import SummaryWatcher
from trials.trial import Trial

FIRST_SUMMARY_SEED = 4_000_000
_PATH_SEEDS = range(4_050_000, 4_100_000)  # only upgrade paths, half of them with a canary

_KINDS, _PATH, _RECOVERY = 8, 6, 7  # the other remainders are rolling tasks, and the even ones have no faults
_CLOSED_HEAP_PERCENT = 30  # simulated nodes use 40%
_GATE_TIMEOUT_S = 60
_ABSENCE_S = 1900.0  # longer than the threshold of a stall


class SlowOperatorTrial(Trial):
    """A rolling task that may have a closed gate, and whose operator may react once after more than half an hour."""

    def __init__(self, scenario: TrialScenario, home: Path, template: Path) -> None:
        super().__init__(scenario, home, template)
        self._is_slow = flip_coin(self.rng, 0.3)
        self._gates = None
        if flip_coin(self.rng, 0.3):
            on_breach = self.rng.choice((BreachAction.WAIT, BreachAction.PAUSE))
            self._gates = Gates(heap_percent=_CLOSED_HEAP_PERCENT, on_breach=on_breach, wait_timeout_s=_GATE_TIMEOUT_S)

    def _build_policy(self) -> Policy:
        return replace(super()._build_policy(), gates=self._gates)

    async def _resume_task(self, service: Service, task: Task) -> None:
        await self._leave_once()
        await self._remove_gates(service, task)
        await super()._resume_task(service, task)

    async def _approve_canary(self, service: Service, task: Task) -> None:
        kind = task.waits.kind if task.waits else None
        if kind is WaitKind.GATES and flip_coin(self.rng, 0.2):
            await self._remove_gates(service, task)
        elif kind is WaitKind.APPROVAL and self._is_slow:
            await self._leave_once()
            task = await service.load_task(task.id)
        await super()._approve_canary(service, task)

    async def _leave_once(self) -> None:
        if self._is_slow:
            self._is_slow = False
            await self._sleep(_ABSENCE_S)

    async def _remove_gates(self, service: Service, task: Task) -> None:
        if task.policy.gates is not None:
            with suppress(RefusedError):  # the task has already ended
                await service.set_policy(task.id, PolicyChange(gates={}))
                self.invariants.log_event("a person removes the gates")


def create_summary_trial(seed: int, home: Path, template: Path) -> Trial:
    trial: Trial
    has_faults = has_ailments(seed) or has_delays(seed)
    if seed % _KINDS == _PATH or seed in _PATH_SEEDS:
        path = generate_path_scenario(seed)
        if seed in _PATH_SEEDS:
            path = replace(path, canary=path.batch_size == 1 and seed % 2 == 0)
        trial = PathTrial(path, home, template)
        has_faults |= any(preparation.fails for preparation in path.preparations)
    elif seed % _KINDS == _RECOVERY:
        recovery = generate_recovery_scenario(seed)
        trial = RecoveryTrial(recovery, home, template)
        has_faults |= bool(recovery.broken)
    else:
        scenario = generate_scenario(seed)
        if seed % 2 == 0:
            scenario = replace(scenario, faults=(), kills=(), rest=Rest(), canary=not scenario.move and seed % 3 == 0)
        trial = SlowOperatorTrial(scenario, home, template)
    trial.watcher = SummaryWatcher(trial, has_faults=has_faults or trial.scenario.rest != Rest())
    return trial
