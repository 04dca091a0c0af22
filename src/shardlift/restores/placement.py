"""The steps that let restored indices start: they drop the allocation filters that no node meets.

No API reports the index settings in a snapshot. Shardlift saves them with its own snapshots, so that the restore
request can already omit such filters. For any other snapshot, and for a filter that was set while the snapshot ran, it
reads the settings once the engine has created the indices, and then corrects them.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus

from shardlift.engine.mounts import search_mount_sources
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, RefusedError, ShardliftError
from shardlift.execution.changes import ChangeSender
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.backups import find_mounted_indices
from shardlift.model.changes import ClusterChange
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.containers import advise_adoption
from shardlift.model.restore import NO_INDICES, DroppedFilter, IndexRestore, MissingDependency, NameKind, RestoreReport
from shardlift.planning.restore import placement_messages as messages
from shardlift.planning.restore.parts import FiltersByIndex, RestorePart, list_filters_to_put_back, split_restore
from shardlift.planning.restore.placement import Placement, assess_placements, list_candidates, needs_host_names
from shardlift.planning.restore.plan import RestorePlan
from shardlift.restores.overwrite import set_indices_closed
from shardlift.restores.submission import RestoreSubmitter


async def fetch_placements(engine: Engine, cluster: Cluster, indices: FiltersByIndex) -> dict[str, Placement]:
    """Return where indices with these settings can start. Raises EngineError."""
    if not indices:
        return {}
    host_names = await engine.restores.fetch_host_names() if needs_host_names(indices.values()) else {}
    nodes = list_candidates(await engine.fetch_members(), cluster.nodes, host_names)
    return assess_placements(indices, nodes, await engine.fetch_settings())


@dataclass(frozen=True, slots=True)
class PlacementPlan:
    """The requests of a restore, and what they do to the filters, by the indices' new names.

    `put_back`: the filters that backing indices lose with their data stream, and must get again.
    """

    parts: Sequence[RestorePart]
    dropped: tuple[DroppedFilter, ...]
    put_back: FiltersByIndex


async def plan_placement(
    engine: Engine, cluster: Cluster, plan: RestorePlan, saved: ClusterObjects | None
) -> PlacementPlan:
    """Decide which filters to drop, as far as the saved settings show them. This changes nothing.

    Raises RefusedError if an index cannot start without an absent node, or is mounted from a snapshot that is gone.
    """
    known = saved.placements if saved else {}
    settings = {old: known[old] for old in plan.names if old in known and old in plan.indices}
    if lost := (await search_mount_sources(engine, find_mounted_indices(settings))).lost:
        raise messages.make_lost_mounts_error(lost)
    placements = await fetch_placements(engine, cluster, settings)
    if waiting := {plan.indices[old]: placement for old, placement in placements.items() if placement.awaited}:
        await _require_started_primaries(engine, cluster, waiting, plan.replaced)
    unmet = _collect_unmet(placements)
    put_back = list_filters_to_put_back(plan.members, settings, unmet)
    return PlacementPlan(
        split_restore(plan.names, plan.members, unmet),
        _list_dropped({plan.indices[old]: filters for old, filters in unmet.items()}),
        {plan.indices[old]: filters for old, filters in put_back.items()},
    )


async def _require_started_primaries(
    engine: Engine, cluster: Cluster, waiting: Mapping[str, Placement], replaced: Collection[str]
) -> None:
    """Refuse indices that wait for a node. A primary that replaces another starts on its node, despite the filters."""
    primaries = [copy for copy in await engine.fetch_shards() if copy.primary] if replaced else []
    started = {copy.index for copy in primaries} - {copy.index for copy in primaries if copy.node is None}
    if stuck := {name: placement for name, placement in waiting.items() if name not in started}:
        raise RefusedError(
            messages.describe_absent_nodes(stuck),
            remedy=advise("{}. Then repeat the restore", _advise_on_absent_nodes(cluster)),
        )


@dataclass
class PlacementCorrector:
    """Corrects the filters of indices that the engine has already created. A failure is reported with its remedy.

    `has_repeated`: whether it has sent a restore request again, which also brings back the indices' policies.
    """

    changes: ChangeSender
    submitter: RestoreSubmitter
    planned: PlacementPlan
    saved: ClusterObjects | None
    has_repeated: bool = False
    _dropped: list[DroppedFilter] = field(default_factory=list)
    _missing: list[MissingDependency] = field(default_factory=list)

    @property
    def _engine(self) -> Engine:
        return self.changes.engine

    async def run(self, *, resumes: bool = False, only: Collection[str] | None = None) -> RestoreReport:
        """Check the indices that the engine has accepted.

        `resumes`: check all indices that come from the snapshot instead, to complete an interrupted restore.
        `only` limits those.
        """
        plan, cluster = self.submitter.plan, self.submitter.target
        names = {plan.indices[old] for old in self.submitter.accepted if old in plan.indices}
        self._dropped += [entry for entry in self.planned.dropped if entry.index in names]
        put_back: FiltersByIndex = {name: own for name, own in self.planned.put_back.items() if name in names}
        try:
            if resumes:
                names = {*await self._fetch_progress()}
                names = names if only is None else names.intersection(only)
                put_back = await self._find_unfinished_streams(names)
            warnings = await self._correct(names, put_back) if names else []
        except ShardliftError as error:
            resume = command(
                "shardlift snapshot restore {} {} --indices {}", cluster.name, self.submitter.snapshot, NO_INDICES
            )
            warnings = [advise("cannot check the allocation filters: {}. Run `{}`", error.message, resume)]
        return RestoreReport(
            missing=tuple(self._missing),
            warnings=(*messages.describe_dropped_filters(self._dropped, is_done=True), *warnings),
            dropped_filters=tuple(self._dropped),
        )

    async def _correct(self, names: Collection[str], put_back: FiltersByIndex) -> list[str]:
        for name, filters in put_back.items():
            await self._update_filters(name, filters)
        current = await self._engine.restores.fetch_placement_settings()
        settings = {name: current[name] for name in sorted(names) if name in current}
        placements = await fetch_placements(self._engine, self.submitter.target, settings)
        unmet = _collect_unmet(placements)
        waiting = {name: placement for name, placement in placements.items() if placement.awaited}
        if unmet or waiting:
            await self._drop_filters(settings, unmet, waiting)
        failed = {entry.name for entry in self._missing}
        return [*messages.describe_unplaced_replicas({n: own for n, own in placements.items() if n not in failed})]

    async def _drop_filters(
        self, settings: FiltersByIndex, unmet: FiltersByIndex, waiting: Mapping[str, Placement]
    ) -> None:
        """Remove the filters, which is enough for a primary that has not failed yet. Restore the others again."""
        failed = {name for name, index in (await self._fetch_progress()).items() if index.failed}
        for name in sorted(unmet.keys() - failed):
            if await self._update_filters(name, dict.fromkeys(unmet[name])):
                self._dropped += _list_dropped({name: unmet[name]})
        failed = {name for name, index in (await self._fetch_progress()).items() if index.failed}
        if stuck := {name: placement for name, placement in waiting.items() if name in failed}:
            first = _advise_on_absent_nodes(self.submitter.target)
            self._report_failed(stuck, messages.describe_absent_nodes(stuck), first)
        if not (todo := sorted(unmet.keys() & failed - waiting.keys())):
            return
        lost = {name: dict(filters) for name, filters in unmet.items()}
        for entry in self._dropped:  # a second request would bring these back
            lost.setdefault(entry.index, {})[entry.setting] = entry.value
        await self._restore_again(todo, settings, lost)

    async def _restore_again(self, todo: Sequence[str], settings: FiltersByIndex, unmet: FiltersByIndex) -> None:
        plan = self.submitter.plan
        in_streams: set[str] = set()
        for old, new in plan.streams.items():
            saved = [plan.indices[member] for member in plan.members[old] if member in plan.indices]
            if not {*saved}.isdisjoint(todo) and (members := await self._fetch_unwritten_members(new, todo)):
                await self._repeat_stream(old, members, settings, unmet)
                in_streams.update(members)
        await self._repeat_indices({name: unmet[name] for name in todo if name not in in_streams})

    async def _fetch_unwritten_members(self, stream: str, todo: Collection[str]) -> Sequence[str]:
        """Return the backing indices of a data stream that can be deleted now without losing a write, or none.

        The engine cannot close a write index. One without a started primary has accepted no writes. The members are
        read last, because a rollover would give the stream a write index that works.
        """
        progress = await self._fetch_progress()
        members = (await self._engine.objects.read_metadata()).data_streams.get(stream, ())
        written = progress.get(members[-1]) if members and members[-1] in todo else None
        is_unwritten = written is not None and written.failed == written.shards
        return members if is_unwritten and all(member in progress for member in members) else ()

    async def _repeat_indices(self, unmet: FiltersByIndex) -> None:
        old_names = {new: old for old, new in self.submitter.plan.indices.items()}
        closed = {}
        await self.submitter.recorder.note_closing(unmet.keys() & old_names.keys())
        for name, filters in unmet.items():
            if name not in old_names:  # an earlier restore has created it, perhaps under a new name
                self._report_unmet({name: filters}, None)
                continue
            try:
                await set_indices_closed(self.changes, [name], closed=True)
                closed[old_names[name]] = filters
            except EngineError as error:
                self._report_unmet({name: filters}, error)
                await self.submitter.recorder.note_open([] if error.is_retryable else [name])
        for part in split_restore(closed, {}, closed):
            await self._repeat(
                part, {self.submitter.plan.indices[old]: closed[old] for old in part.names}, is_closed=True
            )

    async def _repeat_stream(
        self, stream: str, members: Sequence[str], settings: FiltersByIndex, unmet: FiltersByIndex
    ) -> None:
        """Delete a data stream that this restore has just created, and restore it again."""
        plan, restores = self.submitter.plan, self._engine.restores
        name = plan.streams[stream]
        own = {index: unmet[index] for index in members if index in unmet}

        async def is_deleted() -> bool:
            return (await restores.list_names()).get(name) is not NameKind.DATA_STREAM

        try:
            change = ClusterChange.of_index(name, f"delete the data stream {quote_name(name)}")
            await self.changes.send(change, lambda: restores.delete_data_stream(name), is_deleted)
        except EngineError as error:
            self._report_unmet(own, error)
            return
        old_names = tuple(old for old, new in plan.indices.items() if new in members)
        ignored = tuple(sorted({key for filters in own.values() for key in filters}))
        if await self._repeat(RestorePart((*old_names, stream), ignored), own, is_closed=False):
            put_back = list_filters_to_put_back({name: members}, settings, own)
            for index, filters in put_back.items():
                await self._update_filters(index, filters)

    async def _repeat(self, part: RestorePart, unmet: FiltersByIndex, *, is_closed: bool) -> bool:
        self.has_repeated = True
        try:
            await self.submitter.repeat(part, is_closed=is_closed)
        except (EngineError, RefusedError) as error:
            self._report_unmet(unmet, error)
            return False
        self._dropped = [*dict.fromkeys((*self._dropped, *_list_dropped(unmet)))]
        return True

    async def _find_unfinished_streams(self, names: Collection[str]) -> FiltersByIndex:
        """Return the filters that an interrupted restore of data streams has not put back."""
        saved = self.saved or ClusterObjects()
        members = {index for indices in saved.data_streams.values() for index in indices}
        settings = {name: own for name, own in saved.placements.items() if name in names and name in members}
        unmet = _collect_unmet(await fetch_placements(self._engine, self.submitter.target, settings))
        lost = list_filters_to_put_back(saved.data_streams, settings, unmet)
        current = await self._engine.restores.fetch_placement_settings() if lost else {}
        return {name: filters for name, filters in lost.items() if filters.keys().isdisjoint(current.get(name, ()))}

    async def _fetch_progress(self) -> dict[str, IndexRestore]:
        restored = (await self._engine.restores.fetch_progress()).restored
        return {index.index: index for index in restored if index.snapshot == self.submitter.snapshot}

    async def _update_filters(self, index: str, changes: Mapping[str, str | None]) -> bool:
        self.changes.check_lease()
        try:
            await self._engine.indices.put_settings(index, changes)
        except EngineError as error:
            self._missing.append(messages.report_unchanged_filters(index, changes, error.message))
            return False
        return True

    def _report_unmet(self, unmet: FiltersByIndex, error: ShardliftError | None) -> None:
        first = "" if error is None else "fix the cause"
        if isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN:
            first = advise(
                "add the role shardlift_restore from `shardlift cluster role {} --upgrade`",
                self.submitter.target.engine,
            )
        suffix = "" if error is None else f", and Shardlift could not drop it: {error.message}"
        for name, filters in unmet.items():
            self._report_failed([name], f"no node meets {messages.format_filters(filters)}{suffix}", first)

    def _report_failed(self, names: Collection[str], reason: str, first: str) -> None:
        again = "delete these indices or their data streams, and restore them again"
        remedy = advise("{}. Then {}", first, again) if first else again
        self._missing += [MissingDependency(messages.FILTER_KIND, name, reason, remedy) for name in names]


def _advise_on_absent_nodes(cluster: Cluster) -> str:
    start = "wait until the cluster has all its nodes"
    if get_cluster_type(cluster.driver).is_provisioned:
        return start
    return advise("{}, or run `{}` if they are gone for good", start, advise_adoption(cluster))


def _collect_unmet(placements: Mapping[str, Placement]) -> FiltersByIndex:
    return {name: placement.unmet for name, placement in placements.items() if placement.unmet}


def _list_dropped(unmet: FiltersByIndex) -> tuple[DroppedFilter, ...]:
    return tuple(DroppedFilter(name, key, value) for name, filters in unmet.items() for key, value in filters.items())
