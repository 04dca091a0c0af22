"""Requests to compare the query results of two versions. Each request becomes a COMPARE job."""

import asyncio
import hashlib
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from datetime import timedelta
from http import HTTPStatus

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.comparison import index_selection
from shardlift.comparison.gate import parse_selectors
from shardlift.comparison.parsers.entries import FILE_BYTES_MAX
from shardlift.comparison.parsers.query_file import QueryFile
from shardlift.comparison.parsers.sampling import SAMPLE_BYTES_MAX
from shardlift.comparison.sandbox.sensitive_values import SensitiveValueCache, SensitiveValues
from shardlift.engine.protocol import SamplesApi
from shardlift.errors import DriverError, EngineError, NotFoundError, RefusedError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import AgentMismatchError
from shardlift.messages.formatting import format_names, format_release, format_size
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, EngineKind, Image, Node, Observation, ObservedNode, Wait, WaitKind
from shardlift.model.comparison import Comparison, Example, Omission, SandboxCapacity
from shardlift.model.job import Job, JobKind
from shardlift.model.observation import find_oldest_node
from shardlift.model.values import normalize_keyword
from shardlift.model.values.names import format_name_suggestion
from shardlift.operations import build_job
from shardlift.planning.paths.versions import find_upgrade_problem
from shardlift.service.clusters.node_versions import NodeVersionTracker
from shardlift.store.cluster_status import require_idle, require_not_busy
from shardlift.store.jobs import JobStore, make_job_conflict_error
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

LISTEN_MAX_S = 4 * 3600
_RESERVATION_S = 30.0  # Reserves a new job for this process, which alone has its queries and may keep its values.
_CANDIDATE_HOSTS_MAX = 5
_FIRST_WITHOUT_TYPES = 7


@dataclass(frozen=True, slots=True)
class CompareRequest:
    """The options of a comparison request.

    `node`: the name or address of the node whose host runs the sandbox.
    `queries`: the contents of the operator's query file.
    `show_values`: whether to keep examples that contain actual values from queries and responses.
    `gaps`, `skipped`: the log lines that the client removed from the query file, as reported by `LogSampler`.
    `file_path`: the query file's path on the client, for the commands that the result suggests.
    """

    image: str
    indices: tuple[str, ...] = ()
    node: str = ""
    listen_s: float | None = None
    queries: str | None = None
    show_values: bool = False
    fail_on: tuple[str, ...] = ()
    gaps: Mapping[int, int] = field(default_factory=dict)
    skipped: tuple[Omission, ...] = ()
    file_path: str = ""


@deny_by_default
@dataclass(frozen=True)
class Comparisons:
    """The service that starts and lists comparisons, which clients track as operations.

    `_worker` identifies this process.
    """

    _store: Store
    _backend: ClusterBackend
    _clock: Clock
    _node_versions: NodeVersionTracker
    _worker: str
    sensitive_values: SensitiveValueCache = field(default_factory=SensitiveValueCache)

    @needs_permission(Permission.COMPARE)  # The sandbox has no authentication.
    async def start(self, cluster: Cluster, request: CompareRequest) -> Job:
        """Choose a host with enough resources and store the job. Return the existing job if it is already running."""
        set_audit_action(
            "cluster.compare", project_id=cluster.project_id, cluster_id=cluster.id, subject=request.image[:64]
        )
        fail_on = parse_selectors(request.fail_on)
        if not self._backend.get_cluster_driver(cluster).inspects:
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
        require_not_busy(cluster)
        await require_idle(self._store.database, cluster)
        image = self._backend.get_target_image(cluster, request.image)
        file, unread = await asyncio.to_thread(_parse_queries, request)
        digest = "" if request.queries is None else hashlib.sha256(request.queries.encode()).hexdigest()
        comparison = Comparison(
            "",
            image.reference,
            "",
            request.indices,
            request.listen_s,
            digest,
            unread,
            fail_on=fail_on,
            file_notes=file.notes,
            file_path=request.file_path,
            is_node_requested=bool(request.node),
        )
        job = await self._find_identical_job(cluster, comparison, request.node)
        if job is None:
            cluster = await self._node_versions.refresh_versions(cluster)
            job = self._build_job(cluster, image, await self._assign_host(cluster, image, comparison, request))
            self.sensitive_values.register_job(
                job.id, file.queries, wants_examples=request.show_values
            )  # Before a runner sees the job.
            await JobStore(self._store.database).add(job)
        else:
            self.sensitive_values.register_job(job.id, file.queries, wants_examples=request.show_values)
        return job

    async def _find_identical_job(self, cluster: Cluster, comparison: Comparison, node_name: str) -> Job | None:
        """Return the running comparison job that matches the request, or None.

        A different comparison is aborted if it is older than `_RESERVATION_S` and no process holds the cluster lease.
        Raises BusyError if any other job is active.
        """
        jobs = JobStore(self._store.database)
        now = self._clock.now()
        for job in await jobs.list_active_for_cluster(cluster.id):
            running = job.comparison
            if running is None:
                raise make_job_conflict_error(job.kind, cluster.id, cluster.name)
            if replace(running, source="", node="") == comparison and (
                not node_name or _resolve_node(cluster, node_name).name == running.node
            ):
                return job
            is_new = now < job.created_at + timedelta(seconds=_RESERVATION_S)
            if is_new or await self._store.is_leased(cluster.id, now):
                raise make_job_conflict_error(job.kind, cluster.id, cluster.name)
            await jobs.abort(job.id, now)
        return None

    async def _assign_host(
        self, cluster: Cluster, image: Image, comparison: Comparison, request: CompareRequest
    ) -> Comparison:
        """Return the comparison with a host assigned. Fail early on any problem that would stop the job later."""
        nodes = [_resolve_node(cluster, request.node)] if request.node else list(cluster.nodes)
        async with self._backend.open_engine(cluster) as engine:
            observation = await engine.observe(backups=True, abandoned=cluster.abandoned)
            members = {node: observation.members[node.name] for node in nodes if node.name in observation.members}
            if not members:
                names = format_names([node.name for node in nodes])
                raise RefusedError(f"{names} is not currently in the cluster", remedy="choose another host with --on")
            oldest = find_oldest_node(members.values())
            _require_comparable(cluster, oldest, image)
            assert engine.samples is not None, "a cluster with SSH is real"
            await _require_readable_indices(cluster, observation, engine.samples, request.indices)
        source = f"{oldest.engine}:{oldest.version}"
        candidates = [node for node, member in members.items() if member.release == oldest.release]
        candidates.sort(key=lambda node: (not members[node].is_data_node, node.name == observation.elected_master))
        return replace(
            comparison,
            source=source,
            node=await self._choose_sandbox_node(cluster, candidates[:_CANDIDATE_HOSTS_MAX], observation, source),
        )

    async def _choose_sandbox_node(
        self, cluster: Cluster, nodes: Sequence[Node], observation: Observation, source: str
    ) -> str:
        """Return the first node whose host has enough resources, preferring hosts with the snapshot repositories."""
        hosts = self._backend.get_cluster_driver(cluster)

        async def fetch_resources(node: Node) -> SandboxCapacity:
            try:
                capacity = await hosts.get_sandbox(node, job_id="no-task").fetch_capacity()
            except AgentMismatchError:
                raise
            except DriverError as error:
                return SandboxCapacity(error.message)
            other = f"it has the package {capacity.installed}, and the node runs {source}" * (
                capacity.installed != source
            )
            return replace(capacity, problem=capacity.problem or other)

        rooms = dict(zip((node.name for node in nodes), await map_concurrently(nodes, fetch_resources), strict=True))
        shortages = {
            name: index_selection.describe_capacity_problem(capacity, observation.settings)
            for name, capacity in rooms.items()
        }
        if suitable := [name for name in rooms if not shortages[name]]:
            return min(suitable, key=lambda name: not rooms[name].repositories)
        raise RefusedError(
            "; ".join(
                f"the host of {name} has insufficient resources for a sandbox: {shortage}"
                for name, shortage in shortages.items()
            ),
            remedy="free up resources on it, or choose a different host with --on",
        )

    def _build_job(self, cluster: Cluster, image: Image, comparison: Comparison) -> Job:
        job = build_job(cluster, JobKind.COMPARE, image.id, self._clock.now())
        wait = Wait(
            WaitKind.OTHER, str(job.progress["stage"]), until=job.created_at + timedelta(seconds=_RESERVATION_S)
        )
        return replace(job, waits=wait, comparison=comparison, worker=self._worker)

    @needs_permission(Permission.SEE)  # A check reports the result of the latest comparison.
    async def list_recent(self, cluster: Cluster, limit: int = 20) -> tuple[Job, ...]:
        """Return the cluster's most recent comparisons, newest first."""
        return await JobStore(self._store.database).list_for_cluster(cluster.id, JobKind.COMPARE, limit)

    @needs_permission(Permission.READ)
    async def find(self, cluster: Cluster, ref: str) -> Job:
        """Return a comparison by ID, or the cluster's latest one if `ref` is `last`. Raises NotFoundError."""
        newest = await self.list_recent(cluster, 1) if ref == "last" else ()
        job = newest[0] if newest else await JobStore(self._store.database).get(normalize_keyword(ref))
        if job is None or job.cluster_id != cluster.id or job.comparison is None:
            raise NotFoundError(
                f"cluster {cluster.name} has no such comparison",
                remedy=advise("run `shardlift compare {} --to VERSION` to start one", cluster.name),
            )
        return job

    @needs_permission(Permission.COMPARE)
    def get_examples(self, job: Job) -> tuple[Example, ...] | None:
        """Return an example with values for each difference, or None if this process does not hold any.

        Examples are kept only on request, and only briefly.
        """
        return self.sensitive_values.by_job.get(job.id, SensitiveValues()).examples


def _parse_queries(request: CompareRequest) -> tuple[QueryFile, tuple[Omission, ...]]:
    if len(request.queries or "") > FILE_BYTES_MAX + SAMPLE_BYTES_MAX:
        remedy = advise("keep a few searches of each kind, or pass a slow log to `shardlift compare --queries`")
        raise UsageError(f"the queries are larger than {format_size(FILE_BYTES_MAX)}", field="queries", remedy=remedy)
    file = QueryFile.from_text(request.queries or "", request.gaps)
    unread = (*request.skipped, *index_selection.group_omissions(file.skipped))
    if request.queries is not None and not file.queries:
        lines = "".join(
            f"; line {format_names(omission.names, omission.count)}: {omission.reason}" for omission in unread
        )
        raise UsageError(
            f"the queries contain no search that Shardlift can read{lines}",
            field="queries",
            remedy="`shardlift docs compare#query-files` lists the supported formats",
        )
    return file, unread


def _resolve_node(cluster: Cluster, node_name: str) -> Node:
    if match := next((node for node in cluster.nodes if node_name in {node.name, node.address, node.id}), None):
        return match
    names = [node.name for node in cluster.nodes]
    raise UsageError(
        f"no node of {cluster.name} has this name or address",
        field="on",
        value=node_name,
        remedy=f"{format_name_suggestion(node_name, names)}"
        f"the sandbox needs a node's installation: {format_names(names)}",
    )


def _require_comparable(cluster: Cluster, node: ObservedNode, image: Image) -> None:
    source = format_release(f"{node.engine}:{node.version}")
    target = format_release(image.reference)
    if node.engine is EngineKind.ELASTICSEARCH and node.version.major < _FIRST_WITHOUT_TYPES:
        raise RefusedError(
            f"Shardlift cannot compare {source}, because its indices have mapping types",
            remedy="use compare with version 7 or later",
        )
    reason = (
        None
        if node.version == image.version
        else find_upgrade_problem(node.engine, node.version, image.engine, image.version)
    )
    if node.engine is not image.engine or reason:
        raise RefusedError(
            f"{target} cannot start with the data of {source}: {reason or 'it is a different package'}",
            remedy=advise(
                "compare one hop of one engine at a time; `shardlift check {} --to {}` shows the hops",
                cluster.name,
                image.reference,
            ),
        )


async def _require_readable_indices(
    cluster: Cluster, observation: Observation, samples: SamplesApi, patterns: Sequence[str]
) -> None:
    """Raise an error if a pattern matches no index, or if the data can be neither restored nor sampled.

    Only the first index is tested for read access.
    """
    catalog = index_selection.IndexCatalog()
    usable = [
        candidate.name
        for candidate in observation.indices
        if not index_selection.describe_index_exclusion(candidate, patterns)
    ]
    async for index in samples.iter_index_metadata(usable if patterns else ()):
        catalog.add(index)
    for pattern in (
        candidate
        for candidate in patterns
        if not candidate.startswith("-") and not catalog.resolve_patterns([candidate])
    ):
        reason = next(
            (
                index_selection.describe_index_exclusion(candidate)
                for candidate in observation.indices
                if candidate.name == pattern
            ),
            "there is no such index",
        )
        remedy = (
            f"{format_name_suggestion(pattern, usable)}specify open indices, "
            "aliases or data streams, with * as a wildcard"
        )
        raise UsageError(f"{pattern} cannot be compared: {reason}", field="indices", value=pattern, remedy=remedy)
    matched = sorted(catalog.resolve_patterns(patterns)) if patterns else usable
    if not matched:
        raise RefusedError(
            f"cluster {cluster.name} has no index to compare",
            remedy="create an index first; system indices are not compared",
        )
    if observation.backups.keys().isdisjoint(matched):
        try:
            async with aclosing(samples.scroll_documents(matched[0])) as pages:
                await anext(pages, None)
        except EngineError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                raise RefusedError(
                    f"no snapshot contains the indices of {cluster.name}, and the account cannot read a sample of "
                    f"{matched[0]}",
                    remedy=advise(
                        "take a snapshot, or grant the account the additional role that "
                        "`shardlift cluster role {} --compare` prints",
                        cluster.engine,
                    ),
                ) from None
