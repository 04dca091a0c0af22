"""Requests to compare the query results of two versions. Each request becomes a COMPARE job."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from datetime import timedelta
from http import HTTPStatus

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.comparing import choice
from shardlift.comparing.gate import parse_selectors
from shardlift.comparing.reading.entries import FILE_BYTES_MAX
from shardlift.comparing.reading.query_file import QueryFile
from shardlift.comparing.reading.sampling import SAMPLE_BYTES_MAX
from shardlift.engine.protocol import Samples
from shardlift.errors import DriverError, EngineError, NotFoundError, RefusedError, UsageError
from shardlift.execution.backend import Backend
from shardlift.hosts.at_once import on_each
from shardlift.model import Cluster, EngineKind, Image, Node, NodeSeen, Observation, Wait, WaitKind
from shardlift.model.comparison import Comparison, Example, Omitted, Room
from shardlift.model.job import Job, JobKind
from shardlift.model.values import spelled
from shardlift.model.values.names import did_you_mean
from shardlift.planning.paths.versions import hop_allowed
from shardlift.service.clusters.adoption import Adoption
from shardlift.service.operations import build_job
from shardlift.store.jobs import JobStore, occupied
from shardlift.store.store import Store, require_free, require_idle
from shardlift.system.clock import Clock
from shardlift.text.readable import release_name, size, some
from shardlift.text.remedy import advise
from shardlift.work.comparison.private import Private, Values

LISTEN_MAX_S = 4 * 3600
_OURS_S = 30.0  # Reserves a new job for this process, which alone has its queries and may keep its values.
_HOSTS_ASKED = 5
_FIRST_WITHOUT_TYPES = 7


@dataclass(frozen=True, slots=True)
class CompareRequest:
    """The options of a comparison request.

    `on`: the name or address of the node whose host runs the sandbox.
    `queries`: the contents of the operator's query file.
    `values`: whether to keep examples that contain values.
    `gaps`, `skipped`: the log lines that the client removed from the file, as reported by `LogSampler`.
    """

    image: str
    indices: tuple[str, ...] = ()
    on: str = ""
    listen_s: float | None = None
    queries: str | None = None
    values: bool = False
    fail_on: tuple[str, ...] = ()
    gaps: Mapping[int, int] = field(default_factory=dict)
    skipped: tuple[Omitted, ...] = ()


@guarded
@dataclass(frozen=True)
class Comparisons:
    """The service that starts and lists comparisons, which clients track as operations.

    `_worker` identifies this process.
    """

    _store: Store
    _backend: Backend
    _clock: Clock
    _adoption: Adoption
    _worker: str
    private: Private = field(default_factory=Private)

    @needs(Right.COMPARE)  # The sandbox has no authentication.
    async def begin(self, cluster: Cluster, request: CompareRequest) -> Job:
        """Choose a host with enough resources and store the job. Return the existing job if it is already running."""
        note("cluster.compare", project_id=cluster.project_id, cluster_id=cluster.id, subject=request.image[:64])
        fail_on = parse_selectors(request.fail_on)
        if not self._backend.hosts(cluster).inspects:
            raise UsageError(
                f"a comparison needs a sandbox on a host, and Shardlift has no access to the hosts of {cluster.name}",
                field="cluster",
                value=cluster.name,
                remedy="adopt the cluster with --ssh, --here or --compose",
            )
        if not 0 <= (request.listen_s or 0) <= LISTEN_MAX_S:
            remedy = f"specify 0 to {LISTEN_MAX_S // 3600} hours"
            raise UsageError(
                "the capture duration is out of range", field="listen", value=request.listen_s, remedy=remedy
            )
        require_free(cluster)
        await require_idle(self._store.database, cluster)
        image = self._backend.target(cluster, request.image)
        file, unread = await asyncio.to_thread(_read, request)
        digest = "" if request.queries is None else hashlib.sha256(request.queries.encode()).hexdigest()
        order = Comparison("", image.reference, "", request.indices, request.listen_s, digest, unread, fail_on=fail_on)
        job = await self._same(cluster, order, request.on)
        if job is None:
            cluster = await self._adoption.refreshed(cluster)
            job = self._job(cluster, image, await self._placed(cluster, image, order, request))
            self.private.begun(job.id, file.queries, wanted=request.values)  # Before a runner sees the job.
            await JobStore(self._store.database).add(job)
        else:
            self.private.begun(job.id, file.queries, wanted=request.values)
        return job

    async def _same(self, cluster: Cluster, order: Comparison, on: str) -> Job | None:
        """Return the running comparison job if it matches the request.

        A different comparison is aborted if no process is working on it. Any other active job raises BusyError.
        """
        jobs, now = JobStore(self._store.database), self._clock.now()
        for job in await jobs.active_on(cluster.id):
            running = job.comparison
            if running is None:
                raise occupied(job.kind, cluster.id, cluster.name)
            if replace(running, source="", node="") == order and (not on or _node(cluster, on).name == running.node):
                return job
            is_new = now < job.created_at + timedelta(seconds=_OURS_S)
            if is_new or await self._store.is_leased(cluster.id, now):
                raise occupied(job.kind, cluster.id, cluster.name)
            await jobs.abort(job.id, now)
        return None

    async def _placed(self, cluster: Cluster, image: Image, order: Comparison, request: CompareRequest) -> Comparison:
        """Return the comparison with a host assigned. Fail early on any problem that would stop the job later."""
        nodes = [_node(cluster, request.on)] if request.on else list(cluster.nodes)
        async with self._backend.engine(cluster) as engine:
            seen = await engine.observe(backups=True, abandoned=cluster.abandoned)
            members = {node: seen.members[node.name] for node in nodes if node.name in seen.members}
            if not members:
                names = some([node.name for node in nodes])
                raise RefusedError(f"{names} is not currently in the cluster", remedy="choose another host with --on")
            oldest = min(members.values(), key=lambda one: one.release)
            _require_comparable(cluster, oldest, image)
            assert engine.samples is not None, "a cluster with SSH is real"
            await _require_data(cluster, seen, engine.samples, request.indices)
        source = f"{oldest.engine}:{oldest.version}"
        fitting = [node for node, one in members.items() if one.release == oldest.release]
        fitting.sort(key=lambda node: (not members[node].holds_data, node.name == seen.elected))
        return replace(order, source=source, node=await self._with_room(cluster, fitting[:_HOSTS_ASKED], seen, source))

    async def _with_room(self, cluster: Cluster, nodes: Sequence[Node], seen: Observation, source: str) -> str:
        """Return the first node whose host has enough resources, preferring hosts with the snapshot repositories."""
        hosts = self._backend.hosts(cluster)

        async def room_of(node: Node) -> Room:
            try:
                room = await hosts.sandbox(node, key="no-task").room()
            except DriverError as error:
                return Room(error.message)
            other = f"it has the package {room.installed}, and the node runs {source}" * (room.installed != source)
            return replace(room, problem=room.problem or other)

        rooms = dict(zip((node.name for node in nodes), await on_each(nodes, room_of), strict=True))
        lacks = {name: choice.lack_of(room, seen.settings) for name, room in rooms.items()}
        if good := [name for name in rooms if not lacks[name]]:
            return min(good, key=lambda name: not rooms[name].repositories)
        raise RefusedError(
            "; ".join(
                f"the host of {name} has insufficient resources for a sandbox: {lack}" for name, lack in lacks.items()
            ),
            remedy="free up resources on it, or choose a different host with --on",
        )

    def _job(self, cluster: Cluster, image: Image, order: Comparison) -> Job:
        job = build_job(cluster, JobKind.COMPARE, image.id, self._clock.now())
        waits = Wait(WaitKind.OTHER, str(job.progress["stage"]), until=job.created_at + timedelta(seconds=_OURS_S))
        return replace(job, waits=waits, comparison=order, worker=self._worker)

    @needs(Right.SEE)  # A check reports the result of the latest comparison.
    async def latest(self, cluster: Cluster, limit: int = 20) -> tuple[Job, ...]:
        """Return the cluster's most recent comparisons, newest first."""
        return await JobStore(self._store.database).of_cluster(cluster.id, JobKind.COMPARE, limit)

    @needs(Right.READ)
    async def find(self, cluster: Cluster, ref: str) -> Job:
        """Return a comparison by ID, or the cluster's latest one if `ref` is `last`. Raises NotFoundError."""
        newest = await self.latest(cluster, 1) if ref == "last" else ()
        job = newest[0] if newest else await JobStore(self._store.database).get(spelled(ref))
        if job is None or job.cluster_id != cluster.id or job.comparison is None:
            raise NotFoundError(
                f"cluster {cluster.name} has no such comparison",
                remedy=advise("run `shardlift compare {} --to VERSION` to start one", cluster.name),
            )
        return job

    @needs(Right.COMPARE)
    def examples(self, job: Job) -> tuple[Example, ...] | None:
        """Return an example with values for each difference, or None if this process does not hold any.

        Examples are kept only on request, and only briefly.
        """
        return self.private.of_job.get(job.id, Values()).examples


def _read(request: CompareRequest) -> tuple[QueryFile, tuple[Omitted, ...]]:
    if len(request.queries or "") > FILE_BYTES_MAX + SAMPLE_BYTES_MAX:
        remedy = advise("keep a few searches of each kind, or pass a slow log to `shardlift compare --queries`")
        raise UsageError(f"the queries are larger than {size(FILE_BYTES_MAX)}", field="queries", remedy=remedy)
    file = QueryFile.of(request.queries or "", request.gaps)
    unread = (*request.skipped, *choice.omitted(file.skipped))
    if request.queries is not None and not file.queries:
        lines = "".join(f"; line {some(one.names, one.count)}: {one.reason}" for one in unread)
        raise UsageError(
            f"the queries contain no search that Shardlift can read{lines}",
            field="queries",
            remedy="`shardlift docs compare#query-files` lists the supported formats",
        )
    return file, unread


def _node(cluster: Cluster, on: str) -> Node:
    if found := next((node for node in cluster.nodes if on in {node.name, node.address, node.id}), None):
        return found
    names = [node.name for node in cluster.nodes]
    raise UsageError(
        f"no node of {cluster.name} has this name or address",
        field="on",
        value=on,
        remedy=f"{did_you_mean(on, names)}the sandbox needs a node's installation: {some(names)}",
    )


def _require_comparable(cluster: Cluster, node: NodeSeen, image: Image) -> None:
    here, there = release_name(f"{node.engine}:{node.version}"), release_name(image.reference)
    if node.engine is EngineKind.ELASTICSEARCH and node.version.major < _FIRST_WITHOUT_TYPES:
        raise RefusedError(
            f"Shardlift cannot compare {here}, because its indices have mapping types",
            remedy="use compare with version 7 or later",
        )
    why = None if node.version == image.version else hop_allowed(node.engine, node.version, image.engine, image.version)
    if node.engine is not image.engine or why:
        raise RefusedError(
            f"{there} cannot start with the data of {here}: {why or 'it is a different package'}",
            remedy=advise(
                "compare one hop of one engine at a time; `shardlift check {} --to {}` shows the hops",
                cluster.name,
                image.reference,
            ),
        )


async def _require_data(cluster: Cluster, seen: Observation, samples: Samples, patterns: Sequence[str]) -> None:
    """Raise an error if a pattern matches no index, or if the data can be neither restored nor sampled.

    Only the first index is tested for read access.
    """
    catalogue, usable = choice.Catalogue(), [one.name for one in seen.indices if not choice.unusable(one, patterns)]
    async for index in samples.described(usable if patterns else ()):
        catalogue.add(index)
    for pattern in (one for one in patterns if not one.startswith("-") and not catalogue.meant([one])):
        why = next((choice.unusable(one) for one in seen.indices if one.name == pattern), "there is no such index")
        remedy = f"{did_you_mean(pattern, usable)}specify open indices, aliases or data streams, with * as a wildcard"
        raise UsageError(f"{pattern} cannot be compared: {why}", field="indices", value=pattern, remedy=remedy)
    meant = sorted(catalogue.meant(patterns)) if patterns else usable
    if not meant:
        raise RefusedError(
            f"cluster {cluster.name} has no index to compare",
            remedy="create an index first; system indices are not compared",
        )
    if seen.backups.keys().isdisjoint(meant):
        try:
            async with aclosing(samples.documents(meant[0])) as pages:
                await anext(pages, None)
        except EngineError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                raise RefusedError(
                    f"no snapshot contains the indices of {cluster.name}, and the account cannot read a sample of "
                    f"{meant[0]}",
                    remedy=advise(
                        "take a snapshot, or grant the account the additional role that "
                        "`shardlift cluster role {} --compare` prints",
                        cluster.engine,
                    ),
                ) from None
