"""The snapshot that an approval needs if the canary has waited for long."""

import math
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.execution.fresh_snapshots import WaitReporter
from shardlift.execution.running_snapshots import SnapshotFailedError
from shardlift.model.snapshot_request import Occasion
from shardlift.model.wait import REPOSITORY_FAILURE, SNAPSHOT_EXPIRES_AT, SNAPSHOT_FAILURE, SNAPSHOT_OBSTACLE

_KEYS = (SNAPSHOT_EXPIRES_AT, SNAPSHOT_OBSTACLE, REPOSITORY_FAILURE, SNAPSHOT_FAILURE)
_VERIFY_INTERVAL_S = 300.0
_OBSTACLE_INTERVAL_S = 60.0


class ApprovalSnapshot:
    """Tells the operator what an approval will do about its snapshot, and does that.

    Only a forced approval accepts an older snapshot, or a repository that fails on the new version.
    """

    def __init__(self, ctx: StepContext, earlier: Mapping[str, object]) -> None:
        self._ctx = ctx
        self._obstacle = str(earlier.get(SNAPSHOT_OBSTACLE, ""))
        self._failure = str(earlier.get(SNAPSHOT_FAILURE, ""))
        self._repository_failure = str(earlier.get(REPOSITORY_FAILURE, ""))
        self._expiry = earlier.get(SNAPSHOT_EXPIRES_AT)
        self._verified_process: str | None = None
        self._verify_at_s = self._observe_at_s = -math.inf
        self.evidence = {key: earlier[key] for key in _KEYS if key in earlier}

    @property
    def _is_needed(self) -> bool:
        """Whether the approval is the irreversible step. With a spare node, shards have the new version before it."""
        return self._ctx.snapshots.is_needed and self._ctx.plan.spare is None

    async def update_evidence(self, canary_process: str | None) -> None:
        """Verify the repository with each process of the canary. Once the snapshot is old, look for obstacles."""
        ctx, now_s = self._ctx, self._ctx.clock.elapsed_s()
        if canary_process != self._verified_process or (self._repository_failure and now_s >= self._verify_at_s):
            await self._verify_repository()
            self._verified_process = canary_process
        evidence = {REPOSITORY_FAILURE: self._repository_failure}
        if self._is_needed:
            expiry = await self._find_expiry()
            if ctx.clock.now() >= expiry and now_s >= self._observe_at_s:
                self._observe_at_s = now_s + _OBSTACLE_INTERVAL_S
                with suppress(EngineError):
                    await self._find_obstacle()
            evidence |= {SNAPSHOT_EXPIRES_AT: expiry.isoformat(), SNAPSHOT_OBSTACLE: self._obstacle}
            evidence[SNAPSHOT_FAILURE] = self._failure
        self.evidence = {key: value for key, value in evidence.items() if value}

    async def can_approve(self, *, has_shards: bool, is_forced: bool) -> bool:
        """Return whether an approval can take effect now, and record if it accepts an older snapshot."""
        snapshots = self._ctx.snapshots
        if not is_forced and await self._verify_repository():
            return False
        if not snapshots.is_needed or has_shards or await snapshots.is_fresh():
            return True
        if is_accepted := not self._is_needed or (is_forced and bool(await self._find_obstacle())):
            await snapshots.accept_older()
        return is_accepted

    async def prepare(self, report: WaitReporter) -> str:
        """Take snapshots until one is fresh. Return why only a forced approval can take effect, or an empty string."""
        snapshots = self._ctx.snapshots
        await self._verify_repository()
        await self._find_expiry()
        self._obstacle = ""
        try:
            while self._is_needed and not await snapshots.is_fresh():  # ends after the second
                if await self._find_obstacle():
                    break
                await snapshots.take(Occasion.REFRESH, report)
        except SnapshotFailedError as error:
            self._obstacle = self._failure = error.message
        return self._repository_failure or self._obstacle

    async def _find_expiry(self) -> datetime:
        """Return when the snapshot stops being fresh. If there is a newer one, forget what has prevented that."""
        expiry = await self._ctx.snapshots.find_expiry()
        if self._expiry not in {None, expiry.isoformat()}:
            self._obstacle, self._failure, self._observe_at_s = "", "", -math.inf
        self._expiry = expiry.isoformat()
        return expiry

    async def _verify_repository(self) -> str:
        self._repository_failure = await self._ctx.snapshots.verify_repository()
        self._verify_at_s = self._ctx.clock.elapsed_s() + _VERIFY_INTERVAL_S
        return self._repository_failure

    async def _find_obstacle(self) -> str:
        self._obstacle = (
            await self._ctx.snapshots.requested.find_obstacle() or self._repository_failure or self._failure
        )
        return self._obstacle
