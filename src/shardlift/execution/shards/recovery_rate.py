"""Adaptive recovery rate: during an evacuation, the engine's limit is raised as far as node load allows.

By default, the engines send 40 MB/s per node, even on idle machines. The raised limit is first written to the undo log,
and the old one is restored at the end of the sub-step. After a failure, an abort or a crash, it is restored with all
other settings. If the limit cannot be read or set, copies move at the engine's own rate.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

import structlog

from shardlift.errors import EngineError
from shardlift.execution.context import READING_REST, Outcome, StepContext
from shardlift.model import Gates, NodeSeen
from shardlift.planning.estimates.recovery_rate import (
    RECOVERY_LIMIT,
    Load,
    LoadSeen,
    base_limit_bytes,
    judge_load,
    limit_text,
    next_limit_bytes,
)

_log = structlog.get_logger(__name__)
# The load average covers a minute and reacts slowly. More frequent changes would overshoot.
_LOOK_S = 10.0
_REFUSALS = frozenset({400, 401, 403})
_IDLE = LoadSeen(Load.ALARM, "no shards are moving")
_THEIRS = "another client has changed it"


async def with_raised_rate(ctx: StepContext, work: Callable[[StepContext], Awaitable[Outcome]]) -> Outcome:
    """Run `work` with a raised shard recovery limit, and restore the old limit afterwards.

    After an error, the raised limit remains: the executor either restores all settings or restarts the work.
    """
    if ctx.settings.recovery_raise_max == 1:
        # An earlier process with a different configuration may have raised the limit.
        await ctx.undo_log.set_limit(RECOVERY_LIMIT, None, known=None)
        return await work(ctx)
    rate = _Rate(ctx)
    done = await work(replace(ctx, adjust_rate=rate.adjust, report=rate.report))
    await ctx.undo_log.set_limit(RECOVERY_LIMIT, None, known=rate.known)
    return Outcome(done.desc, {**done.evidence, **rate.evidence()})


@dataclass(slots=True)
class _Rate:
    """Adjusts the shard recovery limit, in bytes per second, to the load on the nodes.

    After a crash, it starts again from the original limit.

    `known`: the expected value if no other client changed it; None means the value in the undo log.
    `why`: why Shardlift leaves the limit unchanged.
    `held_back`: why the limit is not higher.
    """

    ctx: StepContext
    known: tuple[str | None] | None = None
    before: str | None = None
    base_bytes: int = 0
    present_bytes: int = 0
    highest_bytes: int = 0
    why: str = ""
    held_back: str = ""
    begun: bool = False
    seen: tuple[NodeSeen, ...] = ()
    look_at_s: float = 0.0

    async def adjust(self, moving: bool) -> None:
        """Measure the node load and adjust the limit, at most once per poll interval."""
        begun_s = self.ctx.clock.elapsed_s()
        if self.why or begun_s < self.look_at_s:
            return
        try:
            if self.begun or await self._begin():
                await self._set(moving=moving)
        except EngineError as error:
            # It is unknown whether the change was applied, so start again from the original limit.
            self.begun, self.known = False, None
            if error.status in _REFUSALS:
                self.why = f"the cluster rejected the change: {error.message}"
            _log.info("the recovery limit is unchanged for now", task=self.ctx.task_id, error=error.message)
        now_s = self.ctx.clock.elapsed_s()
        self.look_at_s = now_s + max(_LOOK_S, READING_REST * (now_s - begun_s))

    async def report(self, progress: Mapping[str, object]) -> None:
        """Report progress together with the current recovery limit."""
        await self.ctx.report({**progress, **self._in_force()})

    def evidence(self) -> dict[str, object]:
        """Return journal evidence of how the limit was raised, or why it was not."""
        evidence: dict[str, object] = {"recovery_limit_left": self.why} if self.why else {}
        if self.highest_bytes > self.base_bytes:
            evidence["recovery_limit_before_bytes_per_s"] = self.base_bytes
            evidence["recovery_limit_raised_to_bytes_per_s"] = self.highest_bytes
        return evidence

    def _in_force(self) -> dict[str, object]:
        if self.why:
            return {"recovery_limit_left": self.why}
        if not self.begun:
            return {}
        evidence: dict[str, object] = {"recovery_limit_bytes_per_s": self.present_bytes}
        return evidence | ({"recovery_limit_held_back": self.held_back} if self.held_back else {})

    async def _begin(self) -> bool:
        """Read the cluster's current recovery limit. Returns False if Shardlift must not change it."""
        undo_log, engine = self.ctx.undo_log, self.ctx.engine
        ours = await undo_log.set_limit(RECOVERY_LIMIT, None, known=None)
        if not ours or await undo_log.limit_disputed(RECOVERY_LIMIT):
            self.why = _THEIRS
            return False
        settings = await engine.settings(defaults=True)
        self.before = settings.transient.get(RECOVERY_LIMIT, settings.persistent.get(RECOVERY_LIMIT))
        configured = {} if self.before is not None else await engine.configured(RECOVERY_LIMIT)
        nodes = () if self.before is not None else await engine.nodes()
        base_bytes = base_limit_bytes(self.before, configured, settings.defaults.get(RECOVERY_LIMIT), nodes)
        if base_bytes is None:
            self.why = "there is no limit, or it differs between nodes"
            return False
        self.known, self.seen, self.begun = (self.before,), (), True
        self.base_bytes = self.present_bytes = base_bytes
        return True

    async def _set(self, *, moving: bool) -> None:
        found = await self._load() if moving else _IDLE
        factor = self.ctx.settings.recovery_raise_max
        wanted_bytes = next_limit_bytes(self.base_bytes, self.present_bytes, found.load, factor)
        self.held_back = found.why
        if wanted_bytes == self.present_bytes == self.base_bytes:
            return  # we have not changed it
        value = None if wanted_bytes == self.base_bytes else limit_text(wanted_bytes)
        if not await self.ctx.undo_log.set_limit(RECOVERY_LIMIT, value, known=self.known):
            self.why = _THEIRS
            return
        self.known = (self.before if value is None else value,)
        self.present_bytes = wanted_bytes
        self.highest_bytes = max(self.highest_bytes, wanted_bytes)

    async def _load(self) -> LoadSeen:
        """Return the node load since the previous poll. It is unknown if the cluster does not respond."""
        try:
            seen = await self.ctx.engine.nodes_with_load()
        except EngineError:
            seen = ()
        gates = (await self.ctx.control()).policy.gates or Gates()
        found = judge_load(self.seen, seen, gates)
        self.seen = seen
        return found
