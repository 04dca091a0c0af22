"""Adaptive recovery rate: during an evacuation, the engine's limit is raised as far as node load allows.

By default, the engines send 40 MB/s per node, even on idle machines. The raised limit is first written to the undo log,
and the old one is restored at the end of the sub-step. After a failure, an abort or a crash, it is restored with all
other settings. If the limit cannot be read or set, copies move at the engine's own rate.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

import structlog

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepResult
from shardlift.model import Gates, ObservedNode
from shardlift.planning.estimates.recovery_rate import (
    RECOVERY_LIMIT,
    LoadAssessment,
    LoadLevel,
    assess_load,
    compute_next_recovery_limit,
    find_base_recovery_limit,
    format_recovery_limit,
)
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_log = structlog.get_logger(__name__)
# The load average covers a minute and reacts slowly. More frequent changes would overshoot.
_POLL_INTERVAL_S = 10.0
_REJECTED_STATUSES = frozenset({400, 401, 403})
_IDLE = LoadAssessment(LoadLevel.ALARM, "no shards are moving")
_CHANGED_EXTERNALLY = "another client has changed it"


async def run_with_raised_recovery_limit(
    ctx: StepContext, work: Callable[[StepContext], Awaitable[StepResult]]
) -> StepResult:
    """Call `work` with a raised shard recovery rate limit, and restore the old limit afterwards.

    If `work` raises an error, the limit is not restored here, because the executor then either restores all settings or
    retries the sub-step.
    """
    if ctx.settings.recovery_raise_max == 1:
        # An earlier process with a different configuration may have raised the limit.
        await ctx.undo_log.set_limit(RECOVERY_LIMIT, None, known=None)
        return await work(ctx)
    rate = _RecoveryRateController(ctx)
    result = await work(replace(ctx, adjust_rate=rate.adjust_limit, report=rate.report_progress))
    await ctx.undo_log.set_limit(RECOVERY_LIMIT, None, known=rate.expected_value)
    return StepResult(result.desc, {**result.evidence, **rate.build_evidence()})


@dataclass(slots=True)
class _RecoveryRateController:
    """Adjusts the shard recovery rate limit, in bytes per second, to the load on the nodes.

    After a crash, the adjustment starts again from the original limit.

    `expected_value`: the expected value of the setting, used to detect changes by other clients. If None, the value in
    the undo log is expected.
    `unchanged_reason`: the reason that Shardlift leaves the limit unchanged.
    `hold_reason`: the reason that the limit is not raised further.
    """

    ctx: StepContext
    expected_value: tuple[str | None] | None = None
    before: str | None = None
    base_bytes: int = 0
    current_bytes: int = 0
    highest_bytes: int = 0
    unchanged_reason: str = ""
    hold_reason: str = ""
    has_started: bool = False
    previous_nodes: tuple[ObservedNode, ...] = ()
    next_poll_s: float = 0.0

    async def adjust_limit(self, moving: bool) -> None:
        """Measure the node load and adjust the limit, at most once per poll interval."""
        start_s = self.ctx.clock.elapsed_s()
        if self.unchanged_reason or start_s < self.next_poll_s:
            return
        try:
            if self.has_started or await self._read_base_limit():
                await self._update_limit(moving=moving)
        except EngineError as error:
            # It is unknown whether the change was applied, so start again from the original limit.
            self.has_started = False
            self.expected_value = None
            if error.status in _REJECTED_STATUSES:
                self.unchanged_reason = f"the cluster rejected the change: {error.message}"
            _log.info("the recovery limit is unchanged for now", task=self.ctx.task_id, error=error.message)
        now_s = self.ctx.clock.elapsed_s()
        self.next_poll_s = now_s + max(_POLL_INTERVAL_S, POLL_IDLE_FACTOR * (now_s - start_s))

    async def report_progress(self, progress: Mapping[str, object]) -> None:
        """Report progress together with the current recovery limit."""
        await self.ctx.report({**progress, **self._get_limit_status()})

    def build_evidence(self) -> dict[str, object]:
        """Return journal evidence of how the limit was raised, or why it was not."""
        evidence: dict[str, object] = {"recovery_limit_left": self.unchanged_reason} if self.unchanged_reason else {}
        if self.highest_bytes > self.base_bytes:
            evidence["recovery_limit_before_bytes_per_s"] = self.base_bytes
            evidence["recovery_limit_raised_to_bytes_per_s"] = self.highest_bytes
        return evidence

    def _get_limit_status(self) -> dict[str, object]:
        if self.unchanged_reason:
            return {"recovery_limit_left": self.unchanged_reason}
        if not self.has_started:
            return {}
        evidence: dict[str, object] = {"recovery_limit_bytes_per_s": self.current_bytes}
        return evidence | ({"recovery_limit_held_back": self.hold_reason} if self.hold_reason else {})

    async def _read_base_limit(self) -> bool:
        """Read the cluster's current recovery limit. Returns False if Shardlift must not change it."""
        undo_log = self.ctx.undo_log
        engine = self.ctx.engine
        owns_limit = await undo_log.set_limit(RECOVERY_LIMIT, None, known=None)
        if not owns_limit or await undo_log.is_limit_overridden(RECOVERY_LIMIT):
            self.unchanged_reason = _CHANGED_EXTERNALLY
            return False
        settings = await engine.fetch_settings(defaults=True)
        self.before = settings.transient.get(RECOVERY_LIMIT, settings.persistent.get(RECOVERY_LIMIT))
        configured = {} if self.before is not None else await engine.fetch_node_setting(RECOVERY_LIMIT)
        nodes = () if self.before is not None else await engine.fetch_nodes()
        base_bytes = find_base_recovery_limit(self.before, configured, settings.defaults.get(RECOVERY_LIMIT), nodes)
        if base_bytes is None:
            self.unchanged_reason = "there is no limit, or it differs between nodes"
            return False
        self.expected_value, self.previous_nodes, self.has_started = (self.before,), (), True
        self.base_bytes = self.current_bytes = base_bytes
        return True

    async def _update_limit(self, *, moving: bool) -> None:
        assessment = await self._measure_load() if moving else _IDLE
        factor = self.ctx.settings.recovery_raise_max
        wanted_bytes = compute_next_recovery_limit(self.base_bytes, self.current_bytes, assessment.load, factor)
        self.hold_reason = assessment.reason
        if wanted_bytes == self.current_bytes == self.base_bytes:
            return  # we have not changed it
        value = None if wanted_bytes == self.base_bytes else format_recovery_limit(wanted_bytes)
        if not await self.ctx.undo_log.set_limit(RECOVERY_LIMIT, value, known=self.expected_value):
            self.unchanged_reason = _CHANGED_EXTERNALLY
            return
        self.expected_value = (self.before if value is None else value,)
        self.current_bytes = wanted_bytes
        self.highest_bytes = max(self.highest_bytes, wanted_bytes)

    async def _measure_load(self) -> LoadAssessment:
        """Return the node load since the previous poll. It is unknown if the cluster does not respond."""
        try:
            nodes = await self.ctx.engine.fetch_nodes_with_load()
        except EngineError:
            nodes = ()
        gates = (await self.ctx.control()).policy.gates or Gates()
        assessment = assess_load(self.previous_nodes, nodes, gates)
        self.previous_nodes = nodes
        return assessment
