"""The claim in a cluster's own settings, which excludes tasks of other records and state directories (invariant 2).

A record writes its key, and then reads the settings from the master. It owns the cluster if it finds no other key. The
master orders the writes, so two records cannot both succeed. docs/dev/decisions/leases.md has the reasons.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cached_property

import structlog

from shardlift.config.settings import Settings
from shardlift.config.state_dir import load_state_dir_id
from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, NotFoundError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.messages.quoting import request, to_printable
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.claim import CLAIM_LAYER, CLAIM_PREFIX
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_ATTEMPTS = 8
_PAUSE_S = 0.2, 1.5
_VALUE_LENGTH_MAX = 200

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class ClusterClaim:
    """The claim of one cluster record."""

    store: Store
    backend: ClusterBackend
    settings: Settings
    clock: Clock
    cluster: Cluster

    @property
    def key(self) -> str:
        return CLAIM_PREFIX + self.cluster.id

    @property
    def value(self) -> str:
        """Any monitoring account can read this, so it names no user, host or path."""
        return f"{self.cluster.name} in {self._state_dir}"

    @cached_property
    def _state_dir(self) -> str:
        return f"state directory {hashlib.sha256(load_state_dir_id(self.settings.home).encode()).hexdigest()[:12]}"

    async def require_unclaimed(self) -> str:
        """Raise BusyError if another record owns the cluster. Returns a warning if that is unknown."""
        try:
            async with self.backend.open_engine(self.cluster) as engine:
                conflict = await self._find_conflict(await _fetch_claims(engine))
        except EngineError:
            return "The cluster settings cannot be read, so a task of another state directory would go unnoticed."
        if conflict is not None:
            raise conflict
        return ""

    @asynccontextmanager
    async def acquire_for_request(self) -> AsyncIterator[None]:
        """Claim the cluster for a request that starts a task, and withdraw if it fails. Raises BusyError.

        If the cluster does not accept the claim, the request continues. Its task claims the cluster again.
        """
        try:
            with suppress(EngineError):
                async with self.backend.open_engine(self.cluster) as engine:
                    await self._compete(engine)
            yield
        except (Exception, asyncio.CancelledError):
            await self._withdraw()
            raise

    async def _compete(self, engine: Engine) -> None:
        for attempts_left in reversed(range(_ATTEMPTS)):
            if conflict := await self._find_conflict(await _fetch_claims(engine)):
                raise conflict
            await engine.put_setting(CLAIM_LAYER, self.key, self.value)
            if (conflict := await self._find_conflict(await _fetch_claims(engine))) is None:
                return
            if not attempts_left:
                raise conflict
            await engine.put_setting(CLAIM_LAYER, self.key, None)  # both may withdraw, so try again
            await self._pause()

    async def _withdraw(self) -> None:
        """Remove the claim, unless a concurrent request has started a task with it."""
        try:
            async with self.backend.open_engine(self.cluster) as engine:
                if self.key in await _fetch_claims(engine) and not await self.store.list_running_tasks(self.cluster.id):
                    await engine.put_setting(CLAIM_LAYER, self.key, None)
        except ShardliftError as error:
            _log.info("the cluster may still be claimed", cluster=self.cluster.name, error=error.message)

    async def renew(self, engine: Engine, check_lease: Callable[[], None]) -> None:
        """Make sure that a stored task owns the cluster, and remove obsolete claims. Raises BusyError or EngineError.

        A task does not withdraw, but gives a competing request a moment to do so.
        """
        for attempts_left in reversed(range(_ATTEMPTS)):
            claims = await _fetch_claims(engine)
            if claims.get(self.key) != self.value and await self._find_conflict(claims) is None:
                check_lease()
                await engine.put_setting(CLAIM_LAYER, self.key, self.value)
                claims = await _fetch_claims(engine)
            if (conflict := await self._find_conflict(claims)) is None:
                for obsolete in sorted(claims.keys() - {self.key}):
                    check_lease()
                    await engine.put_setting(CLAIM_LAYER, obsolete, None)
                return
            if not attempts_left:
                raise conflict
            await self._pause()

    async def _find_conflict(self, claims: Mapping[str, str]) -> BusyError | None:
        """Return the refusal for the first claim that is neither this record's nor known to be obsolete."""
        for key in sorted(claims.keys() - {self.key}):
            try:
                other = await self.store.load_cluster(key.removeprefix(CLAIM_PREFIX))
            except NotFoundError:
                if claims[key].endswith(self._state_dir):  # this state directory has forgotten that record
                    continue
                return self._make_foreign_claim_error(key, claims[key])
            if await self._is_working_here(other):
                name = f"as {other.name}" if other.project_id == self.cluster.project_id else "in another project"
                return self._make_busy_error(
                    f"it is also registered {name}, which has a task",
                    "wait for that task or abort it, and then forget one of the two records",
                )
        return None

    async def _is_working_here(self, other: Cluster) -> bool:
        """Return whether another record of this database is busy with this cluster, and not with a clone of it."""
        if other.busy_with is None and not await self.store.is_leased(other.id, self.clock.now()):
            return False
        try:
            return not (await self._fetch_process_ids(other)).isdisjoint(await self._fetch_process_ids(self.cluster))
        except ShardliftError:  # the original of a clone may be lost
            return not {node.url for node in other.nodes}.isdisjoint(node.url for node in self.cluster.nodes)

    async def _fetch_process_ids(self, cluster: Cluster) -> set[str]:
        """Return the members' ephemeral IDs. Unlike the cluster UUID and the node IDs, a clone does not share them."""
        async with self.backend.open_engine(cluster) as engine:
            return {member.ephemeral_id for member in (await engine.fetch_members()).by_name.values()}

    def _make_foreign_claim_error(self, key: str, value: str) -> BusyError:
        return self._make_busy_error(
            f"another Shardlift installation has claimed it for a task ({to_printable(value[:_VALUE_LENGTH_MAX])})",
            advise(
                "wait for that task, or have its operator abort it; or, only if that installation has no such task or "
                "no longer exists, remove its claim with {}",
                request("PUT _cluster/settings", body={CLAIM_LAYER: {key: None}}),
            ),
        )

    def _make_busy_error(self, reason: str, remedy: str) -> BusyError:
        cluster = self.cluster
        return BusyError(f"cluster {cluster.name} is busy: {reason}", field="cluster", value=cluster.id, remedy=remedy)

    async def _pause(self) -> None:
        await self.backend.get_clock(self.cluster, self.clock).sleep(random.uniform(*_PAUSE_S))  # noqa: S311  (jitter)


async def _fetch_claims(engine: Engine) -> dict[str, str]:
    settings = (await engine.fetch_settings()).get_layer(CLAIM_LAYER)
    return {key: value for key, value in settings.items() if key.startswith(CLAIM_PREFIX)}
