"""Runs the same queries against both versions in the sandbox."""

import asyncio
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from shardlift.comparison.differences import (
    ComparisonCase,
    VersionResults,
    compare_results,
    detect_slowdown,
    has_baseline,
)
from shardlift.comparison.fields import collect_mapping_names, list_leaf_fields, select_representative_fields
from shardlift.comparison.generated_queries import (
    Coverage,
    build_min_score_query,
    generate_queries,
    list_custom_analyzers,
)
from shardlift.comparison.new_indices import compare_new_indices
from shardlift.comparison.pipelines import limit_documents
from shardlift.comparison.query_results import (
    QueryResult,
    build_match_summary_query,
    build_query_request,
    deduplicate_result,
    disable_source,
    parse_match_summary,
    parse_query_result,
)
from shardlift.comparison.sandbox.client import (
    SandboxClient,
    build_index_path,
    describe_error_response,
    is_success,
)
from shardlift.comparison.sandbox.templates import create_test_index, fetch_plain_indices
from shardlift.errors import DriverError
from shardlift.model.comparison import IndexMetadata, Origin, Query, Request

_TIME_BUDGET_S = 1800.0  # per version; no new queries start after this
_GENERATED_BATCH_SIZE, _USER_BATCH_SIZE = 200, 20  # application queries can be slow
_DOCUMENTS = (100, 10, 1)
_RARE_FIELDS = 20
_RUNS_IF_SLOW = 5


@dataclass(slots=True)
class QueryRunner:
    """Generates queries and runs them against the old and the new version.

    `names`: identifiers from the copied indices that are not user data.
    `hits`, `fields`: sample documents and field names, by index.
    """

    client: SandboxClient
    cases: list[ComparisonCase] = field(default_factory=list)
    names: set[str] = field(default_factory=set)
    hits: dict[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)
    fields: dict[str, set[str]] = field(default_factory=dict)
    _coverage: Coverage = field(default_factory=Coverage)
    _end_s: float = 0

    async def generate_queries(self, index: str) -> None:
        """Generate queries for an index from its mappings in the sandbox, which can be older than the cluster's."""
        self.client.set_progress("generating queries from the mappings")
        if not is_success(
            reply := await self.client.send_request("GET", build_index_path(index, "?flat_settings=true"))
        ):
            raise DriverError(
                f"the sandbox did not return the mappings of {index}: {describe_error_response(reply, {index})}",
                remedy="exclude this index with --indices",
            )
        copy = IndexMetadata(index, reply.body[index]["settings"], reply.body[index]["mappings"])
        hits = await self._fetch_sample_documents(index, copy.mappings)
        self.cases += map(ComparisonCase, await asyncio.to_thread(generate_queries, copy, hits, self._coverage))
        self.hits[index], self.fields[index] = limit_documents(hits), collect_mapping_names(copy.mappings)
        self.names |= {index, *list_custom_analyzers(copy), *self.fields[index]}

    async def _fetch_sample_documents(self, index: str, mappings: Mapping[str, Any]) -> list[Any]:
        """Fetch a random sample of documents from the index.

        For each kind of field that is missing from the sample, one document that has the field is added.
        """

        async def fetch_hits(queries: Sequence[object], size: int) -> list[Any]:
            bodies = ({"size": size, "query": query} for query in queries)
            replies = await self.client.send_all(
                [Request("GET", build_index_path(index, "/_search"), body) for body in bodies]
            )
            return [hit for reply in replies if is_success(reply) for hit in reply.body["hits"]["hits"]]

        hits: list[Any] = []
        for size in _DOCUMENTS:  # a response with large documents is truncated
            hits = hits or await fetch_hits(
                [{"function_score": {"random_score": {"seed": 1, "field": "_seq_no"}}}], size
            )
        sources = [hit.get("_source", {}) for hit in hits]
        missing = [
            leaf
            for leaf in select_representative_fields(list_leaf_fields(mappings), sources)
            if not (leaf.nested or leaf.extract_values(sources))
        ]
        rare = [{"exists": {"field": leaf.path}} for leaf in missing[:_RARE_FIELDS]]
        return hits + (await fetch_hits(rare, 1) if rare else [])

    async def query_old_version(self, release: str) -> None:
        """Run the queries on the old version twice, to detect nondeterministic results."""
        self._end_s = self.client.clock.elapsed_s() + _TIME_BUDGET_S
        await self._run_cases(
            [case for case in self.cases if not case.query.creates_index], f"querying {release}", old=True
        )
        searches = (case for case in self.cases if "_search" in case.query.endpoint and not case.query.is_write)
        large = [case for case in searches if any(run.too_large for run in case.old.runs)]
        for case in large:
            case.query, case.old = disable_source(case.query), VersionResults()
        await self._run_cases(large, f"querying {release}", old=True)
        scores = ((case.query, [hit.score or 0 for run in case.old.runs for hit in run.hits]) for case in self.cases)
        limited = [ComparisonCase(query) for query in (build_min_score_query(*pair) for pair in scores) if query]
        await self._run_cases(limited, f"querying {release}", old=True)
        self.cases += limited
        if any(case.query.is_pipeline_simulation for case in self.cases):
            await self.client.clock.sleep(1)  # so that a timestamp in whole seconds shows as noise
        await self._repeat_read_queries([case for case in self.cases if has_baseline(case.old)], release, old=True)
        await self._create_indices(self.cases, old=True)
        if templates := [case for case in self.cases if case.query.creates_index and has_baseline(case.old)]:
            await self.client.clock.sleep(1)  # the same for a setting, such as the start of a time series
            await self._create_indices(templates, old=True)

    async def query_new_version(self, release: str, without: Iterable[str]) -> None:
        """Run the queries on the new version, and store the differences in `ComparisonCase.differences`.

        Read queries run twice, because results that were stable on the old version can be nondeterministic on the new
        one. Write queries run last. `without` lists the indices that the new version cannot open.
        """
        self._end_s, lost = self.client.clock.elapsed_s() + _TIME_BUDGET_S, set(without)
        cases = [case for case in self.cases if has_baseline(case.old) and lost.isdisjoint(case.query.indices)]
        reads = [case for case in cases if not (case.query.is_write or case.query.creates_index)]
        await self._run_cases(reads, f"querying {release}", old=False)
        await self._repeat_read_queries(reads, release, old=False)
        times = [(case.new.fastest_ms, case.old.fastest_ms) for case in reads]
        factors = [(new + 1) / (old + 1) for new, old in times if new is not None and old is not None]
        usual = statistics.median(factors or [1])
        for _ in range(_RUNS_IF_SLOW):
            slow = [
                case for case in reads if case.new.fastest_ms is not None and detect_slowdown(case.old, case.new, usual)
            ]
            await self._run_cases(slow, f"timing slow queries on {release}", old=False)
        await self._run_cases([case for case in cases if case.query.is_write], "reindexing stored documents", old=False)
        await self._create_indices(cases, old=False)
        await asyncio.to_thread(_compare_results, cases, usual)

    async def _create_indices(self, cases: Sequence[ComparisonCase], *, old: bool) -> None:
        """Test each index template by creating an index from it. Without plain indices, the result cannot be used."""
        plain: dict[tuple[str, ...], tuple[str, ...]] = {}  # for indices, and for data streams
        for case in cases:
            if case.query.creates_index and self.client.clock.elapsed_s() <= self._end_s:
                self.client.set_progress("creating an index from each template")
                results, api = case.old if old else case.new, case.query.endpoint[:-1]
                if not results.runs:
                    plain[api] = plain.get(api) or await fetch_plain_indices(self.client, case.query)
                    results.plain_indices = plain[api]
                result = await create_test_index(self.client, case.query)
                results.runs.append(
                    result if results.plain_indices or result.error else QueryResult(has_response=False)
                )

    async def _repeat_read_queries(self, cases: Sequence[ComparisonCase], release: str, *, old: bool) -> None:
        reads = [case for case in cases if not case.query.is_write]
        await self._run_cases(reads, f"querying {release} again", old=old)
        pairs = [(case, query) for case in reads if (query := build_match_summary_query(case.query, case.old.runs[0]))]
        results = await self._run_queries([query for _, query in pairs], f"counting matches on {release}", old=old)
        for (case, _), result in zip(pairs, results, strict=False):
            (case.old if old else case.new).matches = parse_match_summary(result)

    async def _run_cases(self, cases: Sequence[ComparisonCase], stage: str, *, old: bool) -> None:
        for case, result in zip(
            cases, await self._run_queries([case.query for case in cases], stage, old=old), strict=False
        ):
            (case.old if old else case.new).runs.append(
                deduplicate_result(result, case.old.runs[0]) if case.old.runs else result
            )

    async def _run_queries(self, queries: Sequence[Query], stage: str, *, old: bool) -> list[QueryResult]:
        """Run the queries in batches and return their results in order, stopping early if time runs out."""
        results: list[QueryResult] = []
        while len(results) < len(queries) and self.client.clock.elapsed_s() <= self._end_s:
            self.client.set_progress(stage, done_queries=len(results), total_queries=len(queries))
            batch_size = _GENERATED_BATCH_SIZE if queries[len(results)].origin is Origin.MADE else _USER_BATCH_SIZE
            batch = queries[len(results) : len(results) + batch_size]
            replies = await self.client.send_batch([build_query_request(query, may_write=not old) for query in batch])
            results += await asyncio.to_thread(list, map(parse_query_result, batch, replies, strict=True))
        return results


def _compare_results(cases: Sequence[ComparisonCase], usual_factor: float) -> None:
    for case in cases:
        case.differences = [
            *compare_results(case.query, case.old, case.new),
            *compare_new_indices(case.query, case.old, case.new),
            *filter(None, [detect_slowdown(case.old, case.new, usual_factor)]),
        ]
