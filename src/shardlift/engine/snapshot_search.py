"""Reading of as few snapshots as a decision needs, in any number of repositories.

The listing of a repository has about 100 bytes for each snapshot. Details and index names are read newest first, until
the decision is made. Each repository has its own time limit, and fails without affecting the others.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Protocol

from shardlift.errors import EngineError
from shardlift.messages.formatting import pluralize
from shardlift.model import ObservedRepository, ObservedSnapshot, SnapshotState
from shardlift.model.backups import SnapshotNeeds
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.snapshot_order import list_unordered_snapshots
from shardlift.timing.deadlines import active_timeout

REPOSITORY_TIMEOUT_S = 30.0
INDEX_NAMES_MAX = 100_000
"""The number of index names after which a search reads no further snapshot."""
_SNAPSHOTS_MIN = 10  # a search may read this many, however many indices they have
_PAGE_SIZE = 100
_INDEX_NAMES_PER_PAGE = 20_000

type _Key = tuple[str, str]


class SnapshotReader(Protocol):
    """The methods of `engine.protocol.Engine` that read snapshots."""

    async def list_repositories(self) -> tuple[ObservedRepository, ...]: ...

    async def list_snapshots(
        self, repository: str, detailed: Collection[str] | None = None
    ) -> tuple[ObservedSnapshot, ...]: ...

    async def add_snapshot_details(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]: ...

    async def add_snapshot_indices(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]: ...

    async def fetch_snapshots(
        self, repository: str, names: Collection[str], *, indices: bool = True
    ) -> dict[str, ObservedSnapshot]: ...

    async def require_readable_snapshot(self, repository: str, name: str) -> None: ...


class SnapshotSearch:
    """The snapshots that have been read so far.

    `problems`: why a repository was not read as far as necessary.
    `errors`: the engine's errors among those.
    `unreadable`: the finished snapshots that are listed, but have no readable file.
    """

    def __init__(
        self, engine: SnapshotReader, known: Iterable[ObservedSnapshot] = (), timeout_s: float = REPOSITORY_TIMEOUT_S
    ) -> None:
        self._engine = engine
        self._timeout_s = timeout_s
        self._snapshots: dict[_Key, ObservedSnapshot] = {}
        self._listed: set[str] = set()
        self._confirmed: set[_Key] = set()
        self._spent_s = defaultdict[str, float](float)
        self._snapshots_read = 0
        self._index_names_read = 0
        self.problems: dict[str, str] = {}
        self.errors: dict[str, EngineError] = {}
        self.unreadable: list[ObservedSnapshot] = []
        self._record(known)

    @property
    def snapshots(self) -> list[ObservedSnapshot]:
        return list(self._snapshots.values())

    async def list_snapshots(self, repositories: Iterable[str], *, all_details: bool = False) -> None:
        """List the repositories, and read the details that put their snapshots in order."""

        async def list_repository(repository: str) -> None:
            self._record(await self._engine.list_snapshots(repository, ()))
            self._listed.add(repository)
            while unread := list_unordered_snapshots(self._select(repository)):
                await self._read_details(unread)
            if all_details:
                await self._read_details([snapshot for snapshot in self._select(repository) if snapshot.lacks_details])

        await asyncio.gather(*(self._run(name, partial(list_repository, name)) for name in repositories))

    async def read_until_decided(self, decide: Callable[[list[ObservedSnapshot]], Awaitable[SnapshotNeeds]]) -> None:
        """Read the snapshots that `decide` asks for, in its order, and confirm those that it relies on."""
        while True:  # each pass reads another snapshot, or gives up a repository
            needs = await decide(self.snapshots)
            wanted = [(entry.repository, entry.name) for entry in needs.unread if entry.repository not in self.problems]
            if wanted and self._index_names_read >= INDEX_NAMES_MAX and self._snapshots_read >= _SNAPSHOTS_MIN:
                for repository in {repository for repository, _ in wanted}:
                    self.problems[repository] = f"Shardlift has searched only {self._describe_share(repository)}"
            elif wanted:
                await self._read_next_page([self._snapshots[key] for key in wanted])
            elif unconfirmed := [self._snapshots[key] for key in sorted({*needs.selected} - self._confirmed)]:
                await asyncio.gather(*map(self._confirm, _group_by_repository(unconfirmed).values()))
            else:
                return

    async def explain_unreadable(self) -> None:
        """Record the engine's reason for one unreadable snapshot of each repository, as that repository's error."""
        for repository, name in {snapshot.repository: snapshot.name for snapshot in self.unreadable}.items():
            try:
                await self._engine.require_readable_snapshot(repository, name)
            except EngineError as error:
                self.record_error(repository, error)

    async def _confirm(self, selected: Sequence[ObservedSnapshot]) -> None:
        """Read the snapshots' files again, because the caches and the master remember those whose files are gone."""
        repository = selected[0].repository
        self._spent_s[repository] = min(self._spent_s[repository], self._timeout_s / 2)  # also after a slow search
        if await self._run(repository, partial(self._read_files, selected)):
            self._confirmed.update((repository, snapshot.name) for snapshot in selected)
        else:  # without an end, a snapshot counts as unreadable
            doubtful = (entry for entry in self._select(repository) if (repository, entry.name) not in self._confirmed)
            self._record([replace(snapshot, ended_at=None) for snapshot in doubtful])

    def mark_repositories(
        self, repositories: Iterable[ObservedRepository], marks: SnapshotMarks, with_policy: Mapping[str, bool]
    ) -> list[ObservedRepository]:
        """Return the repositories with what the search has found out about them."""
        return [
            replace(
                marks.mark_repository(entry, self._select(entry.name) if entry.name in self._listed else None),
                problem=self.problems.get(entry.name, ""),
                is_broken=entry.name in self.errors and entry.name not in self._listed,
                has_policy=entry.name in with_policy,
                is_for_some_indices=not with_policy.get(entry.name, True),
            )
            for entry in repositories
        ]

    async def _read_next_page(self, wanted: Sequence[ObservedSnapshot]) -> None:
        """Read details, or else index names. The first snapshot usually decides, so those pages grow from one."""
        if wanted[0].lacks_details:
            page = [snapshot for snapshot in wanted if snapshot.lacks_details][:_PAGE_SIZE]
            read = self._read_details
        else:
            page = [snapshot for snapshot in wanted if not snapshot.lacks_details]
            fitting = _INDEX_NAMES_PER_PAGE * self._snapshots_read // (self._index_names_read + 1)
            page, read = page[: min(self._snapshots_read, fitting, _PAGE_SIZE) + 1], self._read_indices
        pages = _group_by_repository(page)
        await asyncio.gather(*(self._run(repository, partial(read, part)) for repository, part in pages.items()))

    async def _read_details(self, snapshots: Sequence[ObservedSnapshot], /) -> None:
        for start in range(0, len(snapshots), _PAGE_SIZE):  # a timeout keeps the earlier pages
            page = snapshots[start : start + _PAGE_SIZE]
            detailed = await self._engine.add_snapshot_details(page)
            self._record_results(page, {entry.name: entry for entry in detailed if entry.started_at is not None})

    async def _read_indices(self, page: Sequence[ObservedSnapshot], /) -> None:
        found = {snapshot.name: snapshot for snapshot in await self._engine.add_snapshot_indices(page)}
        self._snapshots_read += len(page)
        self._index_names_read += sum(len(snapshot.indices or ()) for snapshot in found.values())
        self._record_results(page, found)

    async def _read_files(self, page: Sequence[ObservedSnapshot]) -> None:
        found = await self._engine.fetch_snapshots(page[0].repository, [entry.name for entry in page], indices=False)
        self._record_results(page, {entry.name: entry for entry in page if entry.name in found})

    def _record_results(self, page: Sequence[ObservedSnapshot], found: Mapping[str, ObservedSnapshot]) -> None:
        lost = [snapshot for snapshot in page if snapshot.name not in found]
        self.unreadable += (snapshot for snapshot in lost if snapshot.state is not SnapshotState.RUNNING)
        self._record(replace(entry, state=SnapshotState.FAILED, started_at=None, ended_at=None) for entry in lost)
        self._record(found.values())

    def _record(self, snapshots: Iterable[ObservedSnapshot]) -> None:
        self._snapshots |= {(snapshot.repository, snapshot.name): snapshot for snapshot in snapshots}

    def _select(self, repository: str) -> list[ObservedSnapshot]:
        return [snapshot for snapshot in self._snapshots.values() if snapshot.repository == repository]

    async def _run(self, repository: str, read: Callable[[], Awaitable[None]]) -> bool:
        """Read within the repository's remaining time. If that fails, record the reason and return False."""
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        try:
            async with active_timeout(self._timeout_s - self._spent_s[repository]):
                await read()
        except TimeoutError:
            share = f"only {self._describe_share(repository)}" if repository in self._listed else "nothing"
            self.problems[repository] = f"the engine read {share} within {self._timeout_s:.0f} s"
        except EngineError as error:
            self.record_error(repository, error)
        else:
            return True
        finally:
            self._spent_s[repository] += loop.time() - start_s
        return False

    def record_error(self, repository: str, error: EngineError) -> None:
        self.problems[repository], self.errors[repository] = error.message, error

    def _describe_share(self, repository: str) -> str:
        snapshots = self._select(repository)
        read = sum(snapshot.indices is not None for snapshot in snapshots)
        return f"{read} of its {pluralize(len(snapshots), 'snapshot')}"


def _group_by_repository(snapshots: Iterable[ObservedSnapshot]) -> dict[str, list[ObservedSnapshot]]:
    groups = defaultdict[str, list[ObservedSnapshot]](list)
    for snapshot in snapshots:
        groups[snapshot.repository].append(snapshot)
    return groups
