"""Orchestration of one comparison. The cluster itself is never modified."""

import asyncio
import json
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from shardlift.comparison import index_selection
from shardlift.comparison.accounting import ComparisonTracker
from shardlift.comparison.application_queries import compute_query_shape_key
from shardlift.comparison.data_coverage import ComparisonScope
from shardlift.comparison.differences import ComparisonCase
from shardlift.comparison.findings import build_findings
from shardlift.comparison.parsers.entries import HARMLESS
from shardlift.comparison.routing import QueryRouter
from shardlift.comparison.sandbox.client import SandboxClient, build_index_path, is_success
from shardlift.comparison.sandbox.defaults import fetch_changed_defaults, fetch_defaults
from shardlift.comparison.sandbox.index_loader import IndexLoader
from shardlift.comparison.sandbox.objects import SandboxObjects
from shardlift.comparison.sandbox.query_runner import QueryRunner
from shardlift.comparison.stored_objects import StoredObjects
from shardlift.engine.protocol import Engine, SamplesApi
from shardlift.errors import DriverError, EngineError, RefusedError
from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Image, Observation
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.comparison import (
    Change,
    Comparison,
    CopiedIndex,
    Difference,
    Example,
    Outcome,
    Query,
    Request,
    Source,
    can_affect_results,
)
from shardlift.planning.repositories import choose_repository

SANDBOX_TTL_S = 600
"""The host deletes the sandbox after this many seconds without contact from Shardlift."""
_CAPTURED_MAX = 500
_PER_SHAPE_MAX = 3
_POLL_S, _IDLE_FACTOR = 0.1, 4  # the factor is idle seconds per second spent listing the cluster's searches
_NO_INDEX = "it needs an index that was not copied"
_REHEARSE = "The sandbox may be the cause. A check with --rehearse tests the node's real configuration and metadata."


@dataclass(slots=True)
class ComparisonRun:
    """One run of a version comparison.

    `file_queries` holds the queries from the operator's file.
    """

    comparison: Comparison
    target: Image
    file_queries: Sequence[Query]
    engine: Engine
    samples: SamplesApi
    client: SandboxClient
    cluster: Cluster
    _heap_mib: int = 0
    _free_mib: int = 0
    _notes: list[str] = field(default_factory=list)
    _tracker: ComparisonTracker = field(default_factory=ComparisonTracker)

    async def compare_versions(self) -> tuple[Outcome, tuple[Example, ...]]:
        """Run the comparison, and return its result with an unmasked example for each difference."""
        comparison = self.comparison
        client = self.client
        client.set_progress("choosing the indices")
        observed = await self.engine.observe(readiness=True, backups=True, abandoned=self.cluster.abandoned)
        scope = await self._read_scope(observed)
        chosen = await asyncio.to_thread(scope.select_indices)
        starting = asyncio.create_task(self._start_old_version(observed))
        try:
            captured = await self._capture_queries(starting)
            await starting
        finally:
            starting.cancel()
            await asyncio.gather(starting, return_exceptions=True)
        old_defaults = await fetch_defaults(client.send_all)
        repositories = await self.engine.fetch_repository_definitions() if observed.repositories else {}
        filters = await self.engine.indices.fetch_read_filters()
        loader = IndexLoader(client, self.samples, self.target.engine, observed.backups, repositories, filters)
        if not (copied := await loader.load_indices(chosen)):
            reasons = "; ".join(
                f"{format_names(x.names, x.count)}: {x.reason}"
                for x in index_selection.group_omissions(loader.omitted.items())
            )
            raise RefusedError(
                f"no index could be copied to the sandbox: {reasons}",
                remedy="fix the cause, and run the comparison again",
            )
        problem = await loader.find_snapshot_problem(choose_repository(self.cluster, observed.repositories).repository)
        coverage = await asyncio.to_thread(scope.measure_coverage, copied, loader.failures, problem)
        runner = await self._prepare_requests(scope.catalog, copied, captured)
        await runner.query_old_version(format_release(comparison.source))
        findings = await self._test_new_version(runner, copied)
        accounts = self._tracker
        await asyncio.to_thread(accounts.add_cases, runner.cases, runner.names)
        accounts.count_not_compared(
            Source.FILE, sum(omission.count for omission in comparison.unread if omission.reason not in HARMLESS)
        )
        outcome = Outcome(
            tuple(copied),
            index_selection.group_omissions({**chosen.omitted, **loader.omitted}.items()),
            (*comparison.unread, *accounts.omitted_queries),
            dict(accounts.compared),
            tuple(difference for difference, _ in findings),
            (*comparison.file_notes, *self._notes, *accounts.notes, *loader.notes),
            accounts.tallies,
            accounts.omitted_objects,
            coverage=coverage,
            changed_defaults=await fetch_changed_defaults(client.send_all, old_defaults, observed, self.target),
        )
        return outcome, tuple(example for _, example in findings)

    async def _prepare_requests(
        self, catalog: index_selection.IndexCatalog, copied: Sequence[CopiedIndex], captured: Sequence[Query]
    ) -> QueryRunner:
        """Collect the requests to compare, and return a runner for them.

        The application's requests come before the generated ones, so that they have priority if time runs out.
        """
        runner = QueryRunner(self.client)
        objects = await self._read_objects(catalog)
        for index in copied:
            await runner.generate_queries(index.index)
        runner.names |= {name for bodies in objects.cluster.definitions.values() for name in bodies}
        runner.names |= catalog.names.keys()
        router = await asyncio.to_thread(QueryRouter, catalog, set(runner.hits), objects, self.client.clock.now())
        queries = await asyncio.to_thread(self._route_queries, router, catalog, captured)
        in_sandbox = SandboxObjects(self.client, objects, router)
        await in_sandbox.create(queries, runner.names)
        runner.cases[:0] = map(ComparisonCase, [*queries, *await in_sandbox.build_queries(runner.hits, runner.fields)])
        self._tracker.if_unused = in_sandbox.if_unused
        self._tracker.add_failed_objects(in_sandbox.failed)
        return runner

    async def _read_objects(self, catalog: index_selection.IndexCatalog) -> StoredObjects:
        try:
            stored = await self.engine.objects.read(self.target.engine)
        except EngineError as error:
            self._tracker.add_failed_objects({"all stored objects": f"could not read them: {error.message}"})
            return StoredObjects(ClusterObjects())
        unknown: set[str] = set()
        for owner in stored.aliases.keys() & catalog.names.keys():
            for alias, definition in stored.aliases[owner].items():
                catalog.names[alias] |= catalog.names[owner]  # the catalog lacks the aliases of data streams
                unknown.update([alias] * (definition is None))
        if unknown:
            role = advise("`shardlift cluster role {} --compare` prints the required role", self.target.engine)
            self._notes.append(
                advise(
                    "Shardlift could not read the alias definitions of {}, so queries ran without their filters. {}",
                    format_names(sorted(unknown)),
                    stored.read_errors.get("alias definitions", role),
                )
            )
        return StoredObjects(stored)

    def _route_queries(
        self, router: QueryRouter, catalog: index_selection.IndexCatalog, captured: Sequence[Query]
    ) -> list[Query]:
        """Map the application's queries to the copied indices, and record those that cannot be compared.

        Captured searches of system indices, or of indices outside `--indices`, are ignored.
        """
        selected = catalog.resolve_patterns(self.comparison.patterns)
        routed = []
        for query in (*self.file_queries, *captured):
            if routed_query := router.route_query(query):
                routed.append(routed_query)
            elif query.source is Source.FILE or selected & catalog.resolve_patterns(query.indices):
                self._tracker.add_not_compared(query, _NO_INDEX)
        return routed

    async def _read_scope(self, observed: Observation) -> ComparisonScope:
        capacity = await self.client.sandbox.fetch_capacity()
        if capacity.installed != self.comparison.source:
            raise RefusedError(
                f"{self.comparison.node} now has {capacity.installed} installed", remedy="repeat the comparison"
            )
        if lack := index_selection.describe_capacity_problem(capacity, observed.settings):
            raise RefusedError(
                f"the host of {self.comparison.node} no longer has enough resources: {lack}",
                remedy="repeat the comparison",
            )
        self._heap_mib, self._free_mib = (
            index_selection.choose_heap_mib(capacity),
            index_selection.compute_reserved_bytes(capacity, observed.settings) // index_selection.MIB,
        )
        catalog = index_selection.IndexCatalog()
        usable = [
            entry.name
            for entry in observed.indices
            if not index_selection.describe_index_exclusion(entry, self.comparison.patterns)
        ]
        async for index in self.samples.iter_index_metadata(usable):
            catalog.add(index)
        named = await asyncio.to_thread(catalog.find_queried_indices, self.file_queries)
        disk_bytes = index_selection.compute_disk_budget(capacity, observed.settings)
        return ComparisonScope(observed, catalog, self.comparison.patterns, named, disk_bytes)

    async def _start_old_version(self, observed: Observation) -> None:
        self.client.set_progress(
            f"downloading {format_release(self.comparison.target)} to the host of {self.comparison.node}"
        )
        await self.client.sandbox.stage_release(self.target)
        if (cause := await self._start_engine(self.comparison.source, keeps_data=False)) is not None:
            raise DriverError(
                f"not compared: the current version did not start in the sandbox: {cause}",
                remedy="choose a different host with --on; if that does not help, please report this message",
            )
        for key, value in {**observed.settings.persistent, **observed.settings.transient}.items():
            if can_affect_results(key):
                await self.client.send_request("PUT", "/_cluster/settings", {"persistent": {key: value}})

    async def _start_engine(self, release: str, *, keeps_data: bool) -> str | None:
        self.client.set_progress(
            f"starting {format_release(release)} in a sandbox on the host of {self.comparison.node}"
        )
        cause = await self.client.sandbox.start(
            release, heap_mib=self._heap_mib, deadline_s=SANDBOX_TTL_S, free_mib=self._free_mib, keeps_data=keeps_data
        )
        if cause is None:
            await self.client.wait_until_ready()
        return cause

    async def _capture_queries(self, starting: asyncio.Task[None]) -> list[Query]:
        """Capture live searches from the cluster, keeping a few examples of each query shape."""
        clock = self.client.clock
        listen_s = self.comparison.listen_s
        end_s = clock.elapsed_s() + (listen_s or 0)
        captured = defaultdict[str, dict[str, Query]](dict)

        def should_continue() -> bool:
            failed = starting.done() and starting.exception() is not None
            return not starting.done() if listen_s is None else clock.elapsed_s() < end_s and not failed

        count = 0
        while should_continue() and count < _CAPTURED_MAX:
            start_s = clock.elapsed_s()
            with suppress(EngineError):  # the next poll may succeed
                for query in await self.samples.fetch_running_searches():
                    similar = captured[compute_query_shape_key(query)]
                    if len(similar) < _PER_SHAPE_MAX:
                        similar[json.dumps(query.body)] = query
            count = sum(map(len, captured.values()))
            if starting.done() and listen_s:
                self.client.set_progress("capturing the cluster's searches", done_queries=count)
            await clock.sleep(_POLL_S + _IDLE_FACTOR * (clock.elapsed_s() - start_s))
        return [entry for similar in captured.values() for entry in similar.values()]

    async def _test_new_version(
        self, runner: QueryRunner, copied: Sequence[CopiedIndex]
    ) -> list[tuple[Difference, Example]]:
        new = format_release(self.comparison.target)
        if (cause := await self._start_engine(self.comparison.target, keeps_data=True)) is not None:
            title = f"{new} did not start in the sandbox"
            return [_pair_with_default_example(Difference(Change.START, title, "starts", cause, _REHEARSE))]
        self.client.set_progress(f"{new} opens the indices")
        await self.client.wait_for_indices()
        counts = await self.client.send_all(
            [Request("GET", build_index_path(index.index, "/_count")) for index in copied]
        )
        lost = [
            x.index
            for x, reply in zip(copied, counts, strict=True)
            if not is_success(reply) or _has_missing_shards(reply.body)
        ]
        await runner.query_new_version(new, lost)
        observed = [(case.query, observation) for case in runner.cases for observation in case.differences]
        findings = await asyncio.to_thread(build_findings, observed, runner.names)
        if not lost:
            return findings
        remedy = f"Check whether the target lacks an analyzer, codec or plugin of these indices. {_REHEARSE}"
        reason = await self._explain_index_open_failure(lost[0])
        closed = Difference(
            Change.START,
            f"{new} did not open some indices in the sandbox",
            "opens them",
            reason,
            remedy,
            indices=(*lost,),
        )
        return [_pair_with_default_example(closed), *findings]

    async def _explain_index_open_failure(self, index: str) -> str:
        """Return the engine's reason for not opening an index.

        The text needs no masking, because it mentions only settings and files, and no document data.
        """
        copy = {"index": index, "shard": 0, "primary": True}
        reply = await self.client.send_request("GET", "/_cluster/allocation/explain", copy)
        details = reply.body.get("unassigned_info", {}).get("details", "") if is_success(reply) else ""
        cause = details.rpartition("Caused by: ")[2].partition("\n")[0].rpartition("nested: ")[2]
        return cause[:400] or "the index is closed, or its shards do not start"


def _has_missing_shards(count: dict[str, dict[str, int]]) -> bool:
    return count["_shards"]["successful"] < count["_shards"]["total"]


def _pair_with_default_example(difference: Difference) -> tuple[Difference, Example]:
    return difference, Example("", difference.old, difference.new)
