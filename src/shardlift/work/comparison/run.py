"""Orchestration of one comparison. The cluster itself is never modified."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from shardlift.comparing import choice
from shardlift.comparing.accounting import Accounts
from shardlift.comparing.findings import findings
from shardlift.comparing.judge import Case
from shardlift.comparing.objects import StoredObjects
from shardlift.comparing.own import shape_key
from shardlift.comparing.reading.entries import HARMLESS
from shardlift.comparing.routing import Router
from shardlift.engine.protocol import Engine, Samples
from shardlift.errors import DriverError, EngineError, RefusedError
from shardlift.model import Image, Observation
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.comparison import (
    Change,
    Comparison,
    Copied,
    Difference,
    Example,
    Outcome,
    Query,
    Request,
    Source,
    decides_answers,
)
from shardlift.text.readable import release_name, some
from shardlift.text.remedy import advise
from shardlift.work.comparison.asking import Asking
from shardlift.work.comparison.bench import Bench, fine, path
from shardlift.work.comparison.filling import Filling
from shardlift.work.comparison.objects import SandboxObjects

DEADLINE_S = 600
"""The host deletes the sandbox after this many seconds without contact from Shardlift."""
_CAUGHT_MAX, _ALIKE_MAX = 500, 3
_POLL_S, _REST = 0.1, 4  # the factor is idle seconds per second spent listing the cluster's searches
_NO_INDEX = "none of its indices was copied"
_REHEARSE = "The sandbox may be the cause. A check with --rehearse tests the node's real configuration and metadata."


@dataclass(slots=True)
class Run:
    """One run of a version comparison. `given` holds the queries from the operator's file."""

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
    _accounts: Accounts = field(default_factory=Accounts)

    async def outcome(self) -> tuple[Outcome, tuple[Example, ...]]:
        """Run the comparison, and return its result with an unmasked example for each difference."""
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
        filters = await self.engine.indices.read_filters()
        filling = Filling(bench, self.samples, self.target.engine, seen.backups, repositories, filters)
        if not (copied := await filling.fill(chosen)):
            reasons = "; ".join(
                f"{some(x.names, x.count)}: {x.reason}" for x in choice.omitted(filling.left_out.items())
            )
            raise RefusedError(
                f"no index could be copied to the sandbox: {reasons}",
                remedy="fix the cause, and run the comparison again",
            )
        asking = await self._prepare_requests(catalogue, copied, caught)
        await asking.ask_old(release_name(order.source))
        found, accounts = await self._ask_new(asking, copied), self._accounts
        await asyncio.to_thread(accounts.add_cases, asking.cases, asking.names)
        accounts.add_missed(Source.FILE, sum(one.count for one in order.unread if one.reason not in HARMLESS))
        outcome = Outcome(
            tuple(copied),
            choice.omitted({**chosen.left_out, **filling.left_out}.items()),
            (*order.unread, *accounts.queries_left_out),
            dict(accounts.compared),
            tuple(difference for difference, _ in found),
            (*self._notes, *accounts.notes, *filling.notes),
            accounts.tallies,
            accounts.objects_left_out,
        )
        return outcome, tuple(example for _, example in found)

    async def _prepare_requests(
        self, catalogue: choice.Catalogue, copied: Sequence[Copied], caught: Sequence[Query]
    ) -> Asking:
        """Collect the requests to compare, with the application's own first in case time runs out."""
        asking, objects = Asking(self.bench), await self._read_objects(catalogue)
        for one in copied:
            await asking.make_queries(one.index)
        asking.names |= {name for bodies in objects.cluster.definitions.values() for name in bodies}
        asking.names |= catalogue.names.keys()
        router = await asyncio.to_thread(Router, catalogue, set(asking.hits), objects, self.bench.clock.now())
        queries = await asyncio.to_thread(self._route, router, catalogue, caught)
        in_sandbox = SandboxObjects(self.bench, objects, router)
        await in_sandbox.create(queries, asking.names)
        asking.cases[:0] = map(Case, [*queries, *await in_sandbox.queries(asking.hits, asking.fields)])
        self._accounts.if_unused = in_sandbox.if_unused
        self._accounts.add_failed_objects(in_sandbox.failed)
        return asking

    async def _read_objects(self, catalogue: choice.Catalogue) -> StoredObjects:
        try:
            found = await self.engine.objects.read(self.target.engine)
        except EngineError as error:
            self._accounts.add_failed_objects({"all stored objects": f"could not read them: {error.message}"})
            return StoredObjects(ClusterObjects())
        unknown: set[str] = set()
        for owner in found.aliases.keys() & catalogue.names.keys():
            for alias, definition in found.aliases[owner].items():
                catalogue.names[alias] |= catalogue.names[owner]  # the catalog lacks the aliases of data streams
                unknown.update([alias] * (definition is None))
        if unknown:
            self._notes.append(
                advise(
                    "Shardlift could not read the alias definitions of {}, so queries ran without their filters. "
                    "`shardlift cluster role {} --compare` prints the required role",
                    some(sorted(unknown)),
                    self.target.engine,
                )
            )
        return StoredObjects(found)

    def _route(self, router: Router, catalogue: choice.Catalogue, caught: Sequence[Query]) -> list[Query]:
        """Map the application's queries to the copied indices, and record those that cannot be compared.

        Captured searches of system indices, or of indices outside `--indices`, are ignored.
        """
        selected, routed = catalogue.meant(self.order.patterns), []
        for query in (*self.given, *caught):
            if found := router.route(query):
                routed.append(found)
            elif query.source is Source.FILE or selected & catalogue.meant(query.indices):
                self._accounts.add_not_compared(query, _NO_INDEX)
        return routed

    async def _choose(self, seen: Observation) -> tuple[choice.Catalogue, choice.Choice]:
        room = await self.bench.sandbox.room()
        if room.installed != self.order.source:
            raise RefusedError(f"{self.order.node} now has {room.installed} installed", remedy="repeat the comparison")
        if lack := choice.lack_of(room, seen.settings):
            raise RefusedError(
                f"the host of {self.order.node} no longer has enough resources: {lack}", remedy="repeat the comparison"
            )
        self._heap_mib, self._free_mib = choice.heap_mib(room), choice.kept_free(room, seen.settings) // choice.MIB
        catalogue = choice.Catalogue()
        usable = [one.name for one in seen.indices if not choice.unusable(one, self.order.patterns)]
        async for index in self.samples.described(usable):
            catalogue.add(index)
        named = await asyncio.to_thread(catalogue.named_by, self.given)
        disk_bytes = choice.disk_for_data(room, seen.settings)
        return catalogue, await asyncio.to_thread(
            choice.choose, seen, catalogue, self.order.patterns, named, disk_bytes
        )

    async def _start_old(self, seen: Observation) -> None:
        self.bench.say(f"downloading {release_name(self.order.target)} to the host of {self.order.node}")
        await self.bench.sandbox.bring(self.target)
        if (cause := await self._start(self.order.source, keeps_data=False)) is not None:
            raise DriverError(
                f"not compared: the current version did not start in the sandbox: {cause}",
                remedy="choose a different host with --on; if that does not help, please report this message",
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
        """Capture live searches from the cluster, keeping a few examples of each query shape."""
        clock, listen_s = self.bench.clock, self.order.listen_s
        end_s, caught = clock.elapsed_s() + (listen_s or 0), defaultdict[str, dict[str, Query]](dict)

        def listens() -> bool:
            failed = starting.done() and starting.exception() is not None
            return not starting.done() if listen_s is None else clock.elapsed_s() < end_s and not failed

        count = 0
        while listens() and count < _CAUGHT_MAX:
            begun_s = clock.elapsed_s()
            with suppress(EngineError):  # the next poll may succeed
                for one in await self.samples.searches():
                    alike = caught[shape_key(one)]
                    if len(alike) < _ALIKE_MAX:
                        alike[json.dumps(one.body)] = one
            count = sum(map(len, caught.values()))
            if starting.done() and listen_s:
                self.bench.say("capturing the cluster's searches", done_queries=count)
            await clock.sleep(_POLL_S + _REST * (clock.elapsed_s() - begun_s))
        return [one for alike in caught.values() for one in alike.values()]

    async def _ask_new(self, asking: Asking, copied: Sequence[Copied]) -> list[tuple[Difference, Example]]:
        new = release_name(self.order.target)
        if (cause := await self._start(self.order.target, keeps_data=True)) is not None:
            title = f"{new} did not start in the sandbox"
            return [_without_values(Difference(Change.START, title, "starts", cause, _REHEARSE))]
        self.bench.say(f"{new} opens the indices")
        await self.bench.opened()
        counts = await self.bench.send([Request("GET", path(one.index, "/_count")) for one in copied])
        lost = [
            x.index for x, reply in zip(copied, counts, strict=True) if not fine(reply) or _lacks_shards(reply.body)
        ]
        await asking.ask_new(new, lost)
        seen = [(case.query, one) for case in asking.cases for one in case.seen]
        found = await asyncio.to_thread(findings, seen, asking.names)
        if not lost:
            return found
        remedy = f"Check whether the target lacks an analyzer, codec or plugin of these indices. {_REHEARSE}"
        why = await self._why_lost(lost[0])
        closed = Difference(
            Change.START, f"{new} did not open some indices in the sandbox", "opens them", why, remedy, indices=(*lost,)
        )
        return [_without_values(closed), *found]

    async def _why_lost(self, index: str) -> str:
        """Return the engine's reason for not opening an index. It mentions only settings and files, not data."""
        copy = {"index": index, "shard": 0, "primary": True}
        reply = await self.bench.do("GET", "/_cluster/allocation/explain", copy)
        details = reply.body.get("unassigned_info", {}).get("details", "") if fine(reply) else ""
        said = details.rpartition("Caused by: ")[2].partition("\n")[0].rpartition("nested: ")[2]
        return said[:400] or "the index is closed, or its shards do not start"


def _lacks_shards(count: dict[str, dict[str, int]]) -> bool:
    return count["_shards"]["successful"] < count["_shards"]["total"]


def _without_values(difference: Difference) -> tuple[Difference, Example]:
    return difference, Example("", difference.old, difference.new)
