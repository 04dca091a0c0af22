"""One comparison from its beginning to its outcome. The cluster is only read."""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from shardlift.comparing import choice
from shardlift.comparing.findings import findings
from shardlift.comparing.judge import comparable
from shardlift.comparing.own import outline, repeatable
from shardlift.engine.protocol import Engine, Samples
from shardlift.errors import DriverError, EngineError, RefusedError
from shardlift.model import Image, Observation
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.comparison import (
    Change,
    Comparison,
    Copied,
    Difference,
    Example,
    Omitted,
    Origin,
    Outcome,
    Query,
    Request,
    decides_answers,
)
from shardlift.text.readable import release_name, some
from shardlift.work.comparison.asking import Asking, Case
from shardlift.work.comparison.bench import TOO_LARGE, Bench, fine, path
from shardlift.work.comparison.filling import Filling

DEADLINE_S = 600
"""After so long without a sign of Shardlift, the host deletes the sandbox."""
_CAUGHT_MAX, _ALIKE_MAX = 500, 3
_POLL_S, _REST = 0.1, 4  # for each second that the cluster needs to list its searches, this many pass
_NO_INDEX = "no index of it was copied"


@dataclass(slots=True)
class Run:
    """`given`: the queries of the operator's file."""

    order: Comparison
    target: Image
    given: Sequence[Query]
    engine: Engine
    samples: Samples
    bench: Bench
    abandoned: tuple[AbandonedHistory, ...] = ()
    _heap_mib: int = 0
    _free_mib: int = 0
    _notes: list[str] = field(default_factory=list)
    _unasked: list[tuple[Query, str]] = field(default_factory=list)

    async def outcome(self) -> tuple[Outcome, tuple[Example, ...]]:
        """Return the outcome, and an example with values for each of its differences."""
        order, bench = self.order, self.bench
        bench.say("choosing the indices")
        seen = await self.engine.observe(backups=True, abandoned=self.abandoned)
        catalogue, chosen = await self._choose(seen)
        starting = asyncio.create_task(self._start_old(seen))
        try:
            caught = await self._listen(starting)
            await starting
        finally:
            starting.cancel()
            await asyncio.gather(starting, return_exceptions=True)
        repositories = await self.engine.repository_definitions() if chosen.whole else {}
        filling = Filling(bench, self.samples, self.target.engine, seen.backups, repositories)
        if not (copied := await filling.fill(chosen)):
            reasons = "; ".join(f"{some(x.names, x.count)}: {x.reason}" for x in choice.omitted(filling.left_out))
            raise RefusedError(f"the sandbox has got no index: {reasons}", remedy="remove the cause, and compare again")
        asking = Asking(bench, await asyncio.to_thread(self._own_cases, [*self.given, *caught], catalogue, copied))
        for one in copied:
            await asking.make_queries(one.index)
        await asking.ask_old(release_name(order.source))
        found = await self._ask_new(asking, copied)
        outcome = Outcome(
            tuple(copied),
            choice.omitted({**chosen.left_out, **filling.left_out}),
            self._queries_left_out(asking.cases),
            dict(Counter(one.query.origin for one in asking.cases if any(run.known for run in one.new.runs))),
            tuple(difference for difference, _ in found),
            (*filling.notes, *self._notes),
        )
        return outcome, tuple(example for _, example in found)

    async def _choose(self, seen: Observation) -> tuple[choice.Catalogue, choice.Choice]:
        room = await self.bench.sandbox.room()
        if room.installed != self.order.source:
            raise RefusedError(f"{self.order.node} has {room.installed} by now", remedy="compare again")
        if lack := choice.lack_of(room, seen.settings):
            raise RefusedError(f"the host of {self.order.node} has no room any more: {lack}", remedy="compare again")
        self._heap_mib, self._free_mib = choice.heap_mib(room), choice.kept_free(room, seen.settings) // choice.MIB
        catalogue = choice.Catalogue()
        async for index in self.samples.described([one.name for one in seen.indices if not choice.unusable(one)]):
            catalogue.add(index)
        named = await asyncio.to_thread(catalogue.named_by, self.given)
        disk_bytes = choice.disk_for_data(room, seen.settings)
        return catalogue, await asyncio.to_thread(
            choice.choose, seen, catalogue, self.order.patterns, named, disk_bytes
        )

    async def _start_old(self, seen: Observation) -> None:
        self.bench.say(f"bringing {release_name(self.order.target)} to the host of {self.order.node}")
        await self.bench.sandbox.bring(self.target)
        if (cause := await self._start(self.order.source, keeps_data=False)) is not None:
            raise DriverError(
                f"the present version does not start in the sandbox: {cause}",
                remedy="choose another host with --on; if that does not help, please report these words",
            )
        for key, value in {**seen.settings.persistent, **seen.settings.transient}.items():
            if decides_answers(key):
                await self.bench.do("PUT", "/_cluster/settings", {"persistent": {key: value}})

    async def _start(self, release: str, *, keeps_data: bool) -> str | None:
        self.bench.say(f"starting {release_name(release)} in a sandbox on the host of {self.order.node}")
        cause = await self.bench.sandbox.start(
            release, heap_mib=self._heap_mib, deadline_s=DEADLINE_S, free_mib=self._free_mib, keeps_data=keeps_data
        )
        if cause is None:
            await self.bench.ready()
        return cause

    async def _listen(self, starting: asyncio.Task[None]) -> list[Query]:
        """Return a few searches of each shape that the cluster runs meanwhile."""
        clock, listen_s = self.bench.clock, self.order.listen_s
        end_s, caught = clock.elapsed_s() + (listen_s or 0), defaultdict[str, dict[str, Query]](dict)

        def listens() -> bool:
            failed = starting.done() and starting.exception() is not None
            return not starting.done() if listen_s is None else clock.elapsed_s() < end_s and not failed

        count = 0
        while listens() and count < _CAUGHT_MAX:
            begun_s = clock.elapsed_s()
            with suppress(EngineError):  # the next look may work
                for one in await self.samples.searches():
                    alike = caught[json.dumps([one.indices, outline(one.body)])]
                    if len(alike) < _ALIKE_MAX:
                        alike[json.dumps(one.body)] = one
            count = sum(map(len, caught.values()))
            if starting.done() and listen_s:
                self.bench.say("listening to the searches of the cluster", done_queries=count)
            await clock.sleep(_POLL_S + _REST * (clock.elapsed_s() - begun_s))
        return [one for alike in caught.values() for one in alike.values()]

    def _own_cases(self, queries: Sequence[Query], catalogue: choice.Catalogue, copied: Sequence[Copied]) -> list[Case]:
        """Return the queries of the application, for the indices that the sandbox has."""
        names, now, cases = {one.index for one in copied}, self.bench.clock.now(), []
        places = {indices: catalogue.stand_ins(indices, names) for indices in {one.indices for one in queries}}
        for one in queries:
            if places[one.indices]:
                cases.append(Case(repeatable(replace(one, indices=places[one.indices]), now)))
            else:
                self._unasked.append((one, _NO_INDEX))
        return cases

    async def _ask_new(self, asking: Asking, copied: Sequence[Copied]) -> list[tuple[Difference, Example]]:
        new = release_name(self.order.target)
        if (cause := await self._start(self.order.target, keeps_data=True)) is not None:
            remedy = "Do not upgrade. A check with --rehearse says whether the data or the host is the cause."
            return [_without_values(Difference(Change.START, f"{new} does not start", "starts", cause, remedy))]
        self.bench.say(f"{new} opens the indices")
        await self.bench.opened()
        counts = await self.bench.send([Request("GET", path(one.index, "/_count")) for one in copied])
        lost = [
            x.index for x, reply in zip(copied, counts, strict=True) if not fine(reply) or _lacks_shards(reply.body)
        ]
        found = await asyncio.to_thread(findings, await asking.ask_new(new, lost), asking.names)
        if not lost:
            return found
        remedy = "Do not upgrade. Look for analyzers, codecs and plugins of these indices that the new version lacks."
        why = await self._why_lost(lost[0])
        closed = Difference(
            Change.START, f"{new} cannot open some indices", "opens them", why, remedy, indices=(*lost,)
        )
        return [_without_values(closed), *found]

    async def _why_lost(self, index: str) -> str:
        """Return the engine's words, which are about settings and files."""
        copy = {"index": index, "shard": 0, "primary": True}
        reply = await self.bench.do("GET", "/_cluster/allocation/explain", copy)
        details = reply.body.get("unassigned_info", {}).get("details", "") if fine(reply) else ""
        said = details.rpartition("Caused by: ")[2].partition("\n")[0].rpartition("nested: ")[2]
        return said[:400] or "the index is closed, or its shards do not start"

    def _queries_left_out(self, cases: Sequence[Case]) -> tuple[Omitted, ...]:
        """Made queries that the present version refuses are no loss: they only try what it may know."""
        found = [*self._unasked]
        for one in cases:
            if any(run.too_large for run in one.old.runs):
                found.append((one.query, TOO_LARGE))
            elif not all(run.known for run in one.old.runs) or not one.old.runs:
                found.append((one.query, "the sandbox has too little memory or time for it"))
            elif not comparable(one.old):
                found += [(one.query, "the present version refuses it too")] * (one.query.origin is not Origin.MADE)
            elif not any(run.known for run in one.new.runs):
                found.append((one.query, "the new version has not answered it"))
            elif one.query.volatile:
                found.append((one.query, "it depends on time or chance, so only its status and warnings count"))
        lines = {query.line: why for query, why in found if query.line}
        return (*self.order.unread, *choice.omitted(lines, Counter(why for query, why in found if not query.line)))


def _lacks_shards(count: dict[str, dict[str, int]]) -> bool:
    return count["_shards"]["successful"] < count["_shards"]["total"]


def _without_values(difference: Difference) -> tuple[Difference, Example]:
    return difference, Example("", difference.old, difference.new)
