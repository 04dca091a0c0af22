"""The snapshot that an approval needs if the canary has waited for long."""

import math
from collections.abc import Mapping
from contextlib import suppress

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.execution.fresh_snapshots import WaitReporter
from shardlift.execution.running_snapshots import SnapshotFailedError
from shardlift.model.snapshot_request import Occasion
from shardlift.model.wait import REPOSITORY_FAILURE, SNAPSHOT_EXPIRES_AT, SNAPSHOT_OBSTACLE

_FAILURE = "snapshot_failure"
_KEYS = (SNAPSHOT_EXPIRES_AT, SNAPSHOT_OBSTACLE, REPOSITORY_FAILURE, _FAILURE)
_VERIFY_INTERVAL_S = 300.0
_OBSTACLE_INTERVAL_S = 60.0


class ApprovalSnapshot:
    """Tells the operator what an approval will do about its snapshot, and does that.

    An approval accepts an older snapshot only if the wait has said beforehand why no new one is possible.
    """

    def __init__(self, ctx: StepContext, earlier: Mapping[str, object]) -> None:
        self._ctx = ctx
        self._obstacle = str(earlier.get(SNAPSHOT_OBSTACLE, ""))
        self._failure = str(earlier.get(_FAILURE, ""))
        self._repository_failure = str(earlier.get(REPOSITORY_FAILURE, ""))
        self._verified_process: str | None = None
        self._verify_at_s = self._observe_at_s = -math.inf
        self.evidence = {key: earlier[key] for key in _KEYS if key in earlier}

    async def update_evidence(self, canary_process: str | None) -> None:
        """Verify the repository with each process of the canary. Once the snapshot is old, look for obstacles."""
        ctx, now_s = self._ctx, self._ctx.clock.elapsed_s()
        if canary_process != self._verified_process or (self._repository_failure and now_s >= self._verify_at_s):
            self._repository_failure = await ctx.snapshots.verify_repository()
            self._verified_process, self._verify_at_s = canary_process, now_s + _VERIFY_INTERVAL_S
        evidence = {REPOSITORY_FAILURE: self._repository_failure}
        if ctx.snapshots.is_needed:
            expiry = await ctx.snapshots.find_expiry()
            if ctx.plan.spare is not None:
                self._obstacle = "the spare node already has shards on the new version"
            elif expiry.isoformat() != self.evidence.get(SNAPSHOT_EXPIRES_AT):  # an operator has taken a snapshot
                self._obstacle, self._failure, self._observe_at_s = "", "", now_s
            if ctx.plan.spare is None and ctx.clock.now() >= expiry and now_s >= self._observe_at_s:
                self._observe_at_s = now_s + _OBSTACLE_INTERVAL_S
                with suppress(EngineError):
                    found = await ctx.snapshots.requested.find_obstacle()
                    self._obstacle = found or self._repository_failure or self._failure
            evidence |= {SNAPSHOT_EXPIRES_AT: expiry.isoformat(), SNAPSHOT_OBSTACLE: self._obstacle}
            evidence[_FAILURE] = self._failure
        self.evidence = {key: value for key, value in evidence.items() if value}

    async def can_approve(self, *, has_shards: bool) -> bool:
        """Return whether an approval can take effect without a new snapshot, and record if it accepts an older one."""
        snapshots = self._ctx.snapshots
        if not snapshots.is_needed or has_shards or await snapshots.is_fresh():
            return True
        if is_accepted := bool(self._obstacle) or self._ctx.plan.spare is not None:
            await snapshots.accept_older()
        return is_accepted

    async def take(self, report: WaitReporter) -> bool:
        """Take snapshots until one is fresh. Return False if that has failed, which the evidence then says."""
        snapshots = self._ctx.snapshots
        try:
            while snapshots.is_needed and not await snapshots.is_fresh():  # ends after the second
                await snapshots.take(Occasion.REFRESH, report)
        except SnapshotFailedError as error:
            self._obstacle = self._failure = error.message
            self.evidence |= {SNAPSHOT_OBSTACLE: self._obstacle, _FAILURE: self._failure}
            return False
        return True
