"""The claim in a cluster's own settings, which excludes the tasks and rebuilds of other records (invariant 2).

A record writes its key, and then reads the settings from the master. It owns the cluster if it finds no other key. The
master orders the writes, so two records cannot both succeed. docs/dev/decisions/leases.md has the reasons.
"""

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from http import HTTPStatus

import structlog

from shardlift.config.settings import Settings
from shardlift.config.state_dir import load_state_dir_id
from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, NotFoundError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import request, to_printable
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.claim import CLAIM_LAYER, CLAIM_PREFIX
from shardlift.store.jobs import JobStore
from shardlift.store.pending_changes import PendingChanges
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_ATTEMPTS = 8
_PAUSE_S = 0.2, 1.5
_VALUE_LENGTH_MAX = 200
_REQUEST_TIMEOUT_MIN_S = 10.0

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
        return f"{self.cluster.name} in {self.state_dir}"

    @cached_property
    def state_dir(self) -> str:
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
    async def acquire_for_request(self, until: float | None = None) -> AsyncIterator[None]:
        """Claim the cluster for a request that starts a task, and withdraw if it fails. Raises BusyError.

        If the cluster does not accept the claim by the event loop's time `until`, the request continues. Its task
        claims the cluster again.
        """
        now = asyncio.get_running_loop().time()
        try:
            with suppress(EngineError, TimeoutError):
                async with (
                    asyncio.timeout_at(None if until is None else max(until, now + _REQUEST_TIMEOUT_MIN_S)),
                    self.backend.open_engine(self.cluster) as engine,
                ):
                    await self._compete(self._create_sender(engine))
            yield
        except Exception, asyncio.CancelledError:
            await self._withdraw()
            raise

    async def _compete(self, changes: ChangeSender) -> None:
        for attempts_left in reversed(range(_ATTEMPTS)):
            if conflict := await self._find_conflict(claims := await self._fetch_settled_claims(changes)):
                raise conflict
            if claims.get(self.key) == self.value:
                return
            await changes.put_setting(CLAIM_LAYER, self.key, self.value)
            if (conflict := await self._find_conflict(await _fetch_claims(changes.engine))) is None:
                return
            if not attempts_left:
                raise conflict
            await changes.put_setting(CLAIM_LAYER, self.key, None)  # both may withdraw, so try again
            await self._pause()

    async def _withdraw(self) -> None:
        """Remove the claim, unless a concurrent request has started a task or a rebuild with it."""
        try:
            if not await self._has_rebuilds(self.cluster):
                async with self.backend.open_engine(self.cluster) as engine:
                    await self.release(self._create_sender(engine))
        except ShardliftError as error:
            _log.warning("the cluster may still be claimed", cluster=self.cluster.name, error=error.message)

    async def release(self, changes: ChangeSender) -> None:
        """Remove a claim that is not in a task's undo log, unless a task needs it. Raises EngineError."""
        claims = await self._fetch_settled_claims(changes)
        if self.key in claims and not await self.store.list_running_tasks(self.cluster.id):
            await changes.put_setting(CLAIM_LAYER, self.key, None)

    async def renew(self, changes: ChangeSender) -> None:
        """Make sure that a task or job owns the cluster, and remove obsolete claims. Raises BusyError or EngineError.

        It does not withdraw, but gives a competing request a moment to do so.
        """
        for attempts_left in reversed(range(_ATTEMPTS)):
            claims = await self._fetch_settled_claims(changes)
            if claims.get(self.key) != self.value and await self._find_conflict(claims) is None:
                await changes.put_setting(CLAIM_LAYER, self.key, self.value)
                claims = await _fetch_claims(changes.engine)
            if (conflict := await self._find_conflict(claims)) is None:
                for obsolete in sorted(claims.keys() - {self.key}):
                    await changes.put_setting(CLAIM_LAYER, obsolete, None)
                return
            if not attempts_left:
                raise conflict
            await self._pause()

    def _create_sender(self, engine: Engine) -> ChangeSender:
        return ChangeSender(engine, PendingChanges(self.store.database, self.cluster.id))

    async def _fetch_settled_claims(self, changes: ChangeSender) -> dict[str, str]:
        await changes.settle(self.key)
        return await _fetch_claims(changes.engine)

    async def _has_rebuilds(self, cluster: Cluster) -> bool:
        return any(job.rebuilds for job in await JobStore(self.store.database).list_running(cluster.id))

    async def _find_conflict(self, claims: Mapping[str, str]) -> BusyError | None:
        """Return the refusal for the first claim that is neither this record's nor known to be obsolete."""
        for key in sorted(claims.keys() - {self.key}):
            try:
                other = await self.store.load_cluster(key.removeprefix(CLAIM_PREFIX))
            except NotFoundError:
                if claims[key].endswith(self.state_dir):  # this state directory has forgotten that record
                    continue
                return self._make_foreign_claim_error(key, claims[key])
            if await self._is_working_here(other):
                name = f"as {other.name}" if other.project_id == self.cluster.project_id else "in another project"
                return self._make_busy_error(
                    f"it is also registered {name}, which has a task or a rebuild",
                    "wait for that work or abort it, and then forget one of the two records",
                )
        return None

    async def _is_working_here(self, other: Cluster) -> bool:
        """Return whether another record of this database is busy with this cluster, and not with a clone of it."""
        if not (
            other.busy_with or await self.store.is_leased(other.id, self.clock.now()) or await self._has_rebuilds(other)
        ):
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
            "another Shardlift installation has claimed it for a task or a rebuild "
            f"({to_printable(value[:_VALUE_LENGTH_MAX])})",
            advise(
                "wait for that work, or have its operator abort it; or, only if that installation has no such work or "
                "no longer exists, remove its claim with {}",
                request("PUT _cluster/settings", body={CLAIM_LAYER: {key: None}}),
            ),
        )

    def _make_busy_error(self, reason: str, remedy: str) -> BusyError:
        cluster = self.cluster
        return BusyError(f"cluster {cluster.name} is busy: {reason}", field="cluster", value=cluster.id, remedy=remedy)

    async def _pause(self) -> None:
        await self.backend.get_clock(self.cluster, self.clock).sleep(random.uniform(*_PAUSE_S))  # noqa: S311  (jitter)


def is_claim_forbidden(error: ShardliftError) -> bool:
    """Return whether the cluster or the account does not allow the setting. Work then continues without a claim."""
    return isinstance(error, EngineError) and error.status in {HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN}


async def _fetch_claims(engine: Engine) -> dict[str, str]:
    settings = (await engine.fetch_settings()).get_layer(CLAIM_LAYER)
    return {key: value for key, value in settings.items() if key.startswith(CLAIM_PREFIX)}
