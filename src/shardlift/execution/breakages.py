"""Tests whether the repositories and dependent units that worked before a task work again."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError, EngineError
from shardlift.hosts.protocol import Driver, Hosts
from shardlift.messages.quoting import quote_name
from shardlift.model import Cluster, SnapshotState
from shardlift.model.breakage import Breakage, BreakageKind, WorkingRepository
from shardlift.releases.snapshot_formats import VERSION_ERROR
from shardlift.timing.deadlines import active_timeout

_TIMEOUT_S = 30.0
_RETRY_DELAY_S = 1.0
_READ_MAX = 5


@dataclass(frozen=True)
class BreakageCheck:
    """Only evidence breaks something, and only evidence repairs it. A request without a response changes neither."""

    cluster: Cluster
    engine: Engine
    hosts: Hosts

    async def find_broken_repositories(self, task_id: str, before: Collection[WorkingRepository]) -> list[Breakage]:
        """Test the repositories that are still registered."""
        broken: list[Breakage] = []
        with suppress(EngineError):
            registered = {entry.name: entry for entry in await self.engine.list_repositories()} if before else {}
            for known in (known for known in before if known.name in registered):
                verify = known.is_verified and not registered[known.name].read_only
                record = partial(Breakage, name=known.name, task_id=task_id, was_verified=verify)
                with suppress(EngineError, TimeoutError):
                    if problem := await self._find_failure(known.name, verify=verify):
                        broken.append(record(BreakageKind.REPOSITORY, problem=problem))
                    elif await self._has_lost_snapshots(known, registered):
                        problem = f"repository {quote_name(known.name)} no longer has any of its snapshots"
                        broken.append(record(BreakageKind.SNAPSHOTS, problem=problem))
        return broken

    async def list_repaired(self, breakages: Collection[Breakage]) -> list[Breakage]:
        """Return those that work again, or that no longer belong to the cluster."""
        repaired = []
        for breakage in breakages:
            with suppress(EngineError, DriverError, TimeoutError):
                is_unit = breakage.kind is BreakageKind.UNIT
                if await (self._is_unit_running(breakage) if is_unit else self._is_repository_working(breakage)):
                    repaired.append(breakage)
        return repaired

    async def _is_unit_running(self, breakage: Breakage) -> bool:
        if (node := self.cluster.find_node(breakage.node)) is None or not isinstance(self.hosts, Driver):
            return True
        return breakage.name in await self.hosts.list_dependent_units(node)

    async def _is_repository_working(self, breakage: Breakage) -> bool:
        registered = {entry.name: entry for entry in await self.engine.list_repositories()}
        if (repository := registered.get(breakage.name)) is None:
            return True
        if await self._find_failure(repository.name, verify=breakage.was_verified and not repository.read_only):
            return False
        return breakage.kind is BreakageKind.REPOSITORY or await self._has_readable_snapshot(repository.name)

    async def _find_failure(self, repository: str, *, verify: bool) -> str:
        name = quote_name(repository)
        async with active_timeout(_TIMEOUT_S):
            try:
                await self.engine.list_snapshots(repository, ())
            except EngineError as error:
                if error.status != HTTPStatus.INTERNAL_SERVER_ERROR:
                    raise
                return f"repository {name} cannot be read: {error.message}"
            if not verify or not await self.engine.verify_repository(repository):
                return ""
            await self.engine.clock.sleep(_RETRY_DELAY_S)  # it also fails if a node leaves at that moment
            failure = await self.engine.verify_repository(repository)
        return failure and f"repository {name} fails verification: {failure}"

    async def _has_lost_snapshots(self, known: WorkingRepository, registered: Collection[str]) -> bool:
        """A policy may have deleted some snapshots meanwhile, and a rollback moves them to another repository."""
        if not known.latest_snapshot:
            return False
        for repository in sorted(registered, key=lambda name: name != known.name):
            if await self.engine.fetch_snapshots(repository, [known.latest_snapshot], indices=False):
                return False
        try:
            await self.engine.require_readable_snapshot(known.name, known.latest_snapshot)
        except EngineError as error:
            if VERSION_ERROR in error.message:  # it is intact, and the check has warned
                return False
        return not await self._has_readable_snapshot(known.name)

    async def _has_readable_snapshot(self, repository: str) -> bool:
        """Read files, because the master keeps listing the snapshots of an emptied directory."""
        listed = await self.engine.list_snapshots(repository, ())
        names = sorted(snapshot.name for snapshot in listed if snapshot.state is SnapshotState.SUCCESS)
        sample = {*names[:_READ_MAX], *names[-_READ_MAX:]}
        return bool(sample and await self.engine.fetch_snapshots(repository, sample, indices=False))
