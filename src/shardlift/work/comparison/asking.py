"""Runs the same queries against both versions in the sandbox."""

from __future__ import annotations

import asyncio
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from shardlift.comparing.answers import (
    Answer,
    answer_of,
    matches_in,
    of_matches,
    request_of,
    sharing,
    without_documents,
)
from shardlift.comparing.fields import fields_of, names_of, typical
from shardlift.comparing.judge import Answers, Case, comparable, judged, slower
from shardlift.comparing.made import Coverage, analyzers_of, made_for, with_min_score
from shardlift.comparing.pipelines import within_budget
from shardlift.errors import DriverError
from shardlift.model.comparison import Described, Origin, Query, Request
from shardlift.work.comparison.bench import Bench, fine, path, refusal

_ASKING_S = 1800.0  # per version; no new queries start after this
_MADE_AT_ONCE, _OWN_AT_ONCE = 200, 20  # application queries can be slow
_DOCUMENTS, _RARE_FIELDS = (100, 10, 1), 20
_RUNS_IF_SLOW = 5


@dataclass(slots=True)
class Asking:
    """Generates queries and runs them against the old and the new version.

    `names`: identifiers from the copied indices that are not user data.
    `hits`, `fields`: sample documents and field names, by index.
    """

    bench: Bench
    cases: list[Case] = field(default_factory=list)
    names: set[str] = field(default_factory=set)
    hits: dict[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)
    fields: dict[str, set[str]] = field(default_factory=dict)
    _coverage: Coverage = field(default_factory=Coverage)
    _end_s: float = 0

    async def make_queries(self, index: str) -> None:
        """Generate queries for an index from its mappings in the sandbox, which can be older than the cluster's."""
        self.bench.say("generating queries from the mappings")
        if not fine(reply := await self.bench.do("GET", path(index, "?flat_settings=true"))):
            raise DriverError(
                f"the sandbox did not return the mappings of {index}: {refusal(reply, {index})}",
                remedy="exclude this index with --indices",
            )
        copy = Described(index, reply.body[index]["settings"], reply.body[index]["mappings"])
        hits = await self._documents(index, copy.mappings)
        self.cases += map(Case, await asyncio.to_thread(made_for, copy, hits, self._coverage))
        self.hits[index], self.fields[index] = within_budget(hits), names_of(copy.mappings)
        self.names |= {index, *analyzers_of(copy), *self.fields[index]}

    async def _documents(self, index: str, mappings: Mapping[str, Any]) -> list[Any]:
        """Fetch random documents from the index, plus one for each kind of field that they lack."""

        async def hits(queries: Sequence[object], size: int) -> list[Any]:
            bodies = ({"size": size, "query": one} for one in queries)
            replies = await self.bench.send([Request("GET", path(index, "/_search"), one) for one in bodies])
            return [hit for reply in replies if fine(reply) for hit in reply.body["hits"]["hits"]]

        found: list[Any] = []
        for size in _DOCUMENTS:  # a response with large documents is truncated
            found = found or await hits([{"function_score": {"random_score": {"seed": 1, "field": "_seq_no"}}}], size)
        sources = [hit.get("_source", {}) for hit in found]
        lacking = [one for one in typical(fields_of(mappings), sources) if not (one.nested or one.values(sources))]
        rare = [{"exists": {"field": one.path}} for one in lacking[:_RARE_FIELDS]]
        return found + (await hits(rare, 1) if rare else [])

    async def ask_old(self, release: str) -> None:
        """Run the queries on the old version twice, to detect nondeterministic results."""
        self._end_s = self.bench.clock.elapsed_s() + _ASKING_S
        await self._round([one for one in self.cases if not one.query.creates_index], f"querying {release}", old=True)
        searches = (one for one in self.cases if "_search" in one.query.endpoint and not one.query.writes)
        large = [one for one in searches if any(run.too_large for run in one.old.runs)]
        for one in large:
            one.query, one.old = without_documents(one.query), Answers()
        await self._round(large, f"querying {release}", old=True)
        scores = ((one.query, [hit.score or 0 for run in one.old.runs for hit in run.hits]) for one in self.cases)
        limited = [Case(query) for query in (with_min_score(*pair) for pair in scores) if query]
        await self._round(limited, f"querying {release}", old=True)
        self.cases += limited
        if any(one.query.simulates for one in self.cases):
            await self.bench.clock.sleep(1)  # so that a timestamp in whole seconds shows as noise
        await self._again([one for one in self.cases if comparable(one.old)], release, old=True)
        await self._create_indices(self.cases, old=True)

    async def ask_new(self, release: str, without: Iterable[str]) -> None:
        """Run the queries on the new version, and store the differences in `Case.seen`.

        Reads run twice, because the new version can vary where the old one did not. Writes run last. `without` lists
        the indices that the new version cannot open.
        """
        self._end_s, lost = self.bench.clock.elapsed_s() + _ASKING_S, set(without)
        cases = [one for one in self.cases if comparable(one.old) and lost.isdisjoint(one.query.indices)]
        reads = [one for one in cases if not (one.query.writes or one.query.creates_index)]
        await self._round(reads, f"querying {release}", old=False)
        await self._again(reads, release, old=False)
        times = [(one.new.least_ms, one.old.least_ms) for one in reads]
        factors = [(new + 1) / (old + 1) for new, old in times if new is not None and old is not None]
        usual = statistics.median(factors or [1])
        for _ in range(_RUNS_IF_SLOW):
            slow = [one for one in reads if one.new.least_ms is not None and slower(one.old, one.new, usual)]
            await self._round(slow, f"timing slow queries on {release}", old=False)
        await self._round([one for one in cases if one.query.writes], "reindexing stored documents", old=False)
        await self._create_indices(cases, old=False)
        await asyncio.to_thread(_judge, cases, usual)

    async def _create_indices(self, cases: Sequence[Case], *, old: bool) -> None:
        """Create an index from each template and delete it immediately, because it may be added to an alias."""
        for one in cases:
            if one.query.creates_index and self.bench.clock.elapsed_s() <= self._end_s:
                self.bench.say("creating an index from each template")
                create = request_of(one.query)
                reply, _ = await self.bench.send([create, Request("DELETE", create.path)])
                (one.old if old else one.new).runs.append(answer_of(one.query, reply))

    async def _again(self, cases: Sequence[Case], release: str, *, old: bool) -> None:
        reads = [one for one in cases if not one.query.writes]
        await self._round(reads, f"querying {release} again", old=old)
        pairs = [(one, query) for one in reads if (query := of_matches(one.query, one.old.runs[0]))]
        answers = await self._answers([query for _, query in pairs], f"counting matches on {release}", old=old)
        for (one, _), answer in zip(pairs, answers, strict=False):
            (one.old if old else one.new).matches = matches_in(answer)

    async def _round(self, cases: Sequence[Case], stage: str, *, old: bool) -> None:
        for one, answer in zip(cases, await self._answers([one.query for one in cases], stage, old=old), strict=False):
            (one.old if old else one.new).runs.append(sharing(answer, one.old.runs[0]) if one.old.runs else answer)

    async def _answers(self, queries: Sequence[Query], stage: str, *, old: bool) -> list[Answer]:
        """Run the queries in batches and return their results in order, stopping early if time runs out."""
        answers: list[Answer] = []
        while len(answers) < len(queries) and self.bench.clock.elapsed_s() <= self._end_s:
            self.bench.say(stage, done_queries=len(answers), total_queries=len(queries))
            at_once = _MADE_AT_ONCE if queries[len(answers)].origin is Origin.MADE else _OWN_AT_ONCE
            batch = queries[len(answers) : len(answers) + at_once]
            replies = await self.bench.send_some([request_of(one, may_write=not old) for one in batch])
            answers += await asyncio.to_thread(list, map(answer_of, batch, replies))
        return answers


def _judge(cases: Sequence[Case], usual_factor: float) -> None:
    for one in cases:
        one.seen = [*judged(one.query, one.old, one.new), *filter(None, [slower(one.old, one.new, usual_factor)])]
