"""Tests for the comparison job and its views.

The fake sandbox here never finishes starting. tests/long/hosts uses real sandboxes.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from shardlift.background.loops import Loops, running
from shardlift.cli.commands.comparisons import comparison_sheet
from shardlift.cli.options.query_file import read_query_file
from shardlift.config.settings import Settings
from shardlift.errors import BusyError, RefusedError, UsageError
from shardlift.hosts.protocol import Sandbox
from shardlift.model.comparison import Change, Copied, Described, Difference, Example, Origin, Outcome, Room
from shardlift.model.job import JobKind, JobStatus
from shardlift.server.backends import open_backend
from shardlift.service.tasks.comparisons import CompareRequest
from shardlift.store.copying import rows_now
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.store.leases import Leases
from shardlift.system.clock import SystemClock
from tests.support.api.api_client import open_api
from tests.support.api.api_world import NEW, OLD, World, make_world
from tests.support.api.page_client import entered, page_link

SECRET = "zebrafinch"
REQUEST = CompareRequest(NEW, queries=f'GET _search\n{{"query": {{"term": {{"tag": "{SECRET}"}}}}}}\nDELETE {SECRET}')
GIB = 1 << 30


class Samples:
    async def described(self, names):
        for name in names:
            yield Described(name, {}, {})

    async def documents(self, index):
        yield []

    async def searches(self):
        return []


@dataclass
class Slow(Sandbox):
    """A fake sandbox, shared by all hosts, that never finishes starting.

    `removed` records the `tidy` argument of each removal.
    """

    world: World
    has: Room = field(default_factory=lambda: Room("", OLD, 8 * GIB, 50 * GIB, 100 * GIB))
    failure: Exception | None = None
    starts: asyncio.Event = field(default_factory=asyncio.Event)
    removed: list[bool] = field(default_factory=list)

    async def room(self):
        return self.has

    async def bring(self, image):
        pass

    async def start(self, release, **how):
        self.starts.set()
        if self.failure is not None:
            raise self.failure
        await asyncio.Event().wait()

    async def ask(self, requests, *, each_s):
        raise NotImplementedError

    async def remove(self, *, tidy):
        self.removed.append(tidy)

    def runner(self):
        return running(self.world.service, self.world.service.runner(rest_s=0.05), Loops.RUNNER)

    async def begin(self, request: CompareRequest = REQUEST):
        return await self.world.service.comparisons.begin(self.world.cluster, request)

    async def end_of(self, job):
        return await self.world.service.operations.show(job.id, 60)


@pytest.fixture
async def slow(fast_home: Path) -> AsyncIterator[Slow]:
    backend = open_backend(Settings(home=fast_home))
    async with open_api(fast_home, backend, SystemClock()) as api, asyncio.timeout(120):
        made, hosts, engine = Slow(await make_world(api)), backend.hosts, backend.engine

        def over_ssh(cluster):
            usual = hosts(cluster)
            own = {"inspects": True, "sandbox": lambda *_, key: made}
            found = object.__new__(type("OverSsh", (type(usual),), own))
            vars(found).update(vars(usual))
            return found

        def with_samples(cluster):
            found = engine(cluster)
            found.samples = Samples()
            return found

        backend.hosts, backend.engine = over_ssh, with_samples
        yield made


async def test_an_abort_ends_only_once_the_sandbox_is_gone(slow: Slow) -> None:
    async with slow.runner():
        job = await slow.begin()
        await slow.starts.wait()
        assert (await slow.begin()).id == job.id, "the same request follows it"
        with pytest.raises(BusyError, match="another comparison"):
            await slow.begin(CompareRequest(NEW))
        ended = await slow.world.service.operations.abort(job.id)
    assert (ended.error.message, slow.removed) == ("an operator aborted the operation", [True])
    assert slow.world.service.comparisons.private.of_job == {}


async def test_the_status_names_the_host_of_a_sandbox_while_there_is_one(slow: Slow) -> None:
    async def said() -> list[str]:
        found = (await slow.world.call("GET", f"/api/v1/clusters/{slow.world.cluster.id}/status")).json()
        return [one["answer"] for one in found["facts"] if one["label"] == "comparison"]

    async with slow.runner():
        job = await slow.begin()
        await slow.starts.wait()
        assert await said() == [f"with OpenSearch 3.4.0, in a sandbox on the host of {job.comparison.node}"]
        await slow.world.service.operations.abort(job.id)
    assert await said() == []


async def test_it_gives_way_to_a_task_that_prepares_its_hosts(slow: Slow) -> None:
    async with slow.runner():
        job = await slow.begin()
        await slow.starts.wait()
        await slow.world.upgrade()
        assert ((await slow.end_of(job)).error.message, slow.removed) == (
            "the comparison was stopped to allow other work on the cluster",
            [True],
        )


async def test_it_gives_way_to_a_stored_task_and_leaves_the_releases_for_it(slow: Slow) -> None:
    async with slow.runner():
        job = await slow.begin()
        await slow.starts.wait()
        await slow.world.keep()
        assert ((await slow.end_of(job)).error.exit_code, slow.removed) == (5, [False])


async def test_another_process_waits_and_does_not_go_on_without_the_queries(slow: Slow) -> None:
    service, job = slow.world.service, await slow.begin()
    other = Leases(service.store.database, service.clock, "another", 10)
    assert [len((await one.work(JobKind)).with_job) for one in (service.leases, other)] == [1, 0]
    service.comparisons.private.of_job.clear()
    async with slow.runner():
        assert "only held in memory" in (await slow.end_of(job)).error.message
    assert (slow.starts.is_set(), slow.removed) == (False, [True])


async def test_no_value_reaches_database_or_log_even_through_a_bug(slow: Slow, capsys) -> None:
    slow.failure = KeyError(SECRET)
    async with slow.runner():
        error = (await slow.end_of(await slow.begin())).error
    assert error.message.startswith("unexpected KeyError at run.py:")
    assert SECRET not in f"{await rows_now(slow.world.service.store.database)}{capsys.readouterr()}"


@pytest.mark.parametrize(
    ("request_", "kind", "words"),
    [
        (CompareRequest("opensearch:1.3.20"), RefusedError, "cannot start with the data"),
        (CompareRequest(NEW, on="nowhere"), UsageError, "no node of"),
        (CompareRequest(NEW, ("nothing*",)), UsageError, "there is no such index"),
        (CompareRequest(NEW, queries="DELETE books"), UsageError, "line 1: not a search"),
        (CompareRequest(NEW, fail_on=("aplication",)), UsageError, "unknown finding type 'aplication'"),
        (CompareRequest(NEW, listen_s=1e9), UsageError, "capture duration is out of range"),
        (CompareRequest(NEW), RefusedError, "has insufficient resources for a sandbox: it has 1.0 GiB of free memory"),
    ],
)
async def test_a_request_that_cannot_work_stores_nothing(slow: Slow, request_, kind, words: str) -> None:
    slow.has = replace(slow.has, memory_bytes=GIB)
    with pytest.raises(kind, match=words):
        await slow.begin(request_)
    assert await slow.world.service.comparisons.latest(slow.world.cluster) == ()


async def with_outcome(slow: Slow):
    """Store and return a finished comparison with one difference and its example.

    The difference has the form that release 1f3a1b29 recorded.
    """
    service, job = slow.world.service, await slow.begin(replace(REQUEST, values=True))
    difference = Difference(
        Change.TOTAL, "Searches with min_score find other documents", "1,325 hits", "0 hits", "Choose it anew.",
        '_search {"min_score": "?"}', {Origin.FILE: 1}, ("<b>books",), ("title",), (1,),
    )  # fmt: skip
    outcome = Outcome((Copied("books", 12_000),), (), job.comparison.unread, {Origin.FILE: 1}, (difference,))
    async with service.leases.held(job.cluster_id) as lease:
        journal = JobJournal(service.store.database, lease)
        await journal.job_compared(job.id, replace(job.comparison, outcome=outcome))
        await journal.end_job(job.id, JobStatus.SUCCESS)
    service.comparisons.private.ended(job.id, (Example(f"GET _search {SECRET}", "a", "b"),))
    return await JobStore(service.store.database).get(job.id)


async def test_only_the_owner_gets_values_and_only_on_request(slow: Slow) -> None:
    api, cluster = slow.world.api, slow.world.cluster.id
    owner = await entered(api, await page_link(api, api.app.state.owner_token))
    assert (
        "Not compared"
        in (await owner.get(f"/clusters/{cluster}/upgrade", params={"image": NEW}, follow_redirects=True)).text
    )
    await with_outcome(slow)
    address, token = f"/clusters/{cluster}/comparisons/last", {"X-Auth-Token": api.app.state.owner_token}
    for path in (address, f"{address}/report", f"/api/v1{address}", f"/api/v1{address}/report"):
        text = (await owner.get(path, headers=token)).raise_for_status().text
        assert ("1,325 hits" in text, SECRET in text) == (True, False), path
        with_values = (await owner.get(path, params={"values": "true"}, headers=token)).text
        assert (SECRET in with_values) == path.startswith("/api"), path
    assert "<b>books" not in (await owner.get(address)).text
    assert (await slow.world.call("GET", f"/api/v1{address}", {"values": "true"})).status_code == 403
    found = (await slow.world.call("GET", f"/api/v1{address}")).json()
    lines = [line.plain for line in comparison_sheet(found).lines]
    assert lines[0].endswith("1 finding affects your application.")
    assert {"    2.19.4   1,325 hits", "Skipped queries  1 in total. line 3 (not a search)"} <= set(lines)
    checked = await slow.world.call("POST", f"/api/v1/clusters/{cluster}/checks", body={"image": NEW})
    (fact,) = (one for one in checked.json()["summary"]["facts"] if one["label"] == "Query results")
    assert fact["answer"] == "1 finding affects your application"


@pytest.mark.parametrize("word", ["лампа", "\t\r\n"])
async def test_a_file_at_the_size_limit_reaches_the_server(slow: Slow, tmp_path: Path, word: str) -> None:
    api, url, file = slow.world.api, f"/clusters/{slow.world.cluster.id}", tmp_path / "queries"
    file.write_bytes(f"GET _count\n# {word * ((699 << 10) // len(word.encode()))}".encode())
    owner, body = await entered(api, await page_link(api, api.app.state.owner_token)), read_query_file(file)
    assert (await owner.press(f"{url}/compare", image=NEW, **body)).status_code == 303
    request = {"content": json.dumps({"image": NEW, **body}), "headers": {"X-Auth-Token": api.app.state.owner_token}}
    assert (await owner.post(f"/api/v1{url}/comparisons", **request)).status_code == 202


async def test_the_page_begins_shows_and_stops_a_comparison(slow: Slow) -> None:
    api, url = slow.world.api, f"/clusters/{slow.world.cluster.id}"
    owner = await entered(api, await page_link(api, api.app.state.owner_token))
    wrong = await owner.press(f"{url}/compare", image=NEW, listen="a while", queries=REQUEST.queries)
    assert (wrong.status_code, 'id="error-listen"' in wrong.text, SECRET in wrong.text) == (400, True, True)
    async with slow.runner():
        address = (await owner.press(f"{url}/compare", image=NEW, queries=REQUEST.queries)).headers["location"]
        await slow.starts.wait()
        assert "Comparing the query results" in (await owner.get(address)).text
        await owner.press(f"{address}/abort")
    assert "ended without a result" in (await owner.get(f"{address}/report")).text
    assert address in (await owner.get(f"{url}/compare")).text
