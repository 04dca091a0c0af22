"""Tests for the comparison job and its views.

The fake sandbox here never finishes starting. tests/long/hosts uses real sandboxes.
"""

import asyncio
import html
import json
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from shardlift.backends.composite import open_backend
from shardlift.background.loops import Loops, run_loops
from shardlift.cli.commands.comparisons import render_comparison
from shardlift.cli.options.query_file import read_query_file
from shardlift.config.settings import Settings
from shardlift.errors import BusyError, RefusedError, UsageError
from shardlift.hosts.protocol import Sandbox
from shardlift.model.comparison import (
    Change,
    CopiedIndex,
    DataCoverage,
    Difference,
    Example,
    IndexMetadata,
    Origin,
    Outcome,
    SandboxCapacity,
)
from shardlift.model.job import JobKind, JobStatus
from shardlift.service.tasks.comparisons import CompareRequest
from shardlift.store.copying import dump_rows
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.store.leases import Leases
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import open_api
from tests.support.api.api_project import NEW, OLD, ApiProject, make_api_project
from tests.support.api.web_ui_client import create_sign_in_link, sign_in_with_link

pytestmark = pytest.mark.slow

SECRET = "zebrafinch"
REQUEST = CompareRequest(NEW, queries=f'GET _search\n{{"query": {{"term": {{"tag": "{SECRET}"}}}}}}\nDELETE {SECRET}')
GIB = 1 << 30


class EmptySamples:
    async def iter_index_metadata(self, names):
        for name in names:
            yield IndexMetadata(name, {}, {})

    async def scroll_documents(self, index):
        yield []

    async def fetch_running_searches(self):
        return []


@dataclass
class HangingSandbox(Sandbox):
    """A fake sandbox, shared by all hosts, that never finishes starting.

    `removed` records the `cleanup` argument of each removal.
    """

    world: ApiProject
    has: SandboxCapacity = field(default_factory=lambda: SandboxCapacity("", OLD, 8 * GIB, 50 * GIB, 100 * GIB))
    failure: Exception | None = None
    starts: asyncio.Event = field(default_factory=asyncio.Event)
    removed: list[bool] = field(default_factory=list)

    async def fetch_capacity(self):
        return self.has

    async def stage_release(self, image):
        pass

    async def start(self, release, **how):
        self.starts.set()
        if self.failure is not None:
            raise self.failure
        await asyncio.Event().wait()

    async def send_requests(self, requests, *, each_s):
        raise NotImplementedError

    async def remove(self, *, cleanup):
        self.removed.append(cleanup)

    def start_runner(self):
        return run_loops(self.world.service, self.world.service.create_runner(min_poll_interval_s=0.05), Loops.RUNNER)

    async def start_comparison(self, request: CompareRequest = REQUEST):
        return await self.world.service.comparisons.start(self.world.cluster, request)

    async def wait_for_job(self, job):
        return await self.world.service.operations.show(job.id, 60)


@pytest.fixture
async def slow(fast_home: Path) -> AsyncIterator[HangingSandbox]:
    backend = open_backend(Settings(home=fast_home))
    async with open_api(fast_home, backend, SystemClock()) as api, asyncio.timeout(120):
        sandbox, hosts, engine = (
            HangingSandbox(await make_api_project(api)),
            backend.get_cluster_driver,
            backend.open_engine,
        )

        def make_sandbox_driver(cluster):
            original = hosts(cluster)
            overrides = {"inspects": True, "get_sandbox": lambda *_, job_id: sandbox}
            driver = object.__new__(type("OverSsh", (type(original),), overrides))
            vars(driver).update(vars(original))
            return driver

        def make_sampling_engine(cluster):
            client = engine(cluster)
            client.samples = EmptySamples()
            return client

        backend.get_cluster_driver, backend.open_engine = make_sandbox_driver, make_sampling_engine
        yield sandbox


async def test_abort_waits_for_sandbox_removal(slow: HangingSandbox, wording) -> None:
    async with slow.start_runner():
        job = await slow.start_comparison()
        await slow.starts.wait()
        assert (await slow.start_comparison()).id == job.id, "an identical request returns the existing job"
        with pytest.raises(BusyError) as raised:
            await slow.start_comparison(CompareRequest(NEW))
        assert raised.value.message == wording
        ended = await slow.world.service.operations.abort(job.id)
    assert ended.error.message == wording
    assert slow.removed == [True]
    assert slow.world.service.comparisons.sensitive_values.by_job == {}


async def test_status_shows_sandbox_host_during_comparison(slow: HangingSandbox, wording) -> None:
    async def fetch_comparison_facts() -> list[str]:
        status = (await slow.world.call("GET", f"/api/v1/clusters/{slow.world.cluster.id}/status")).json()
        return [fact["answer"] for fact in status["facts"] if fact["label"] == "comparison"]

    async with slow.start_runner():
        job = await slow.start_comparison()
        await slow.starts.wait()
        (fact,) = await fetch_comparison_facts()
        assert fact.replace(job.comparison.node, "<node>") == wording
        await slow.world.service.operations.abort(job.id)
    assert await fetch_comparison_facts() == []


async def test_query_comparison_stops_when_upgrade_prepares_hosts(slow: HangingSandbox, wording) -> None:
    async with slow.start_runner():
        job = await slow.start_comparison()
        await slow.starts.wait()
        await slow.world.start_upgrade()
        assert (await slow.wait_for_job(job)).error.message == wording
        assert slow.removed == [True]


async def test_query_comparison_stops_when_task_is_created_and_keeps_downloads(slow: HangingSandbox) -> None:
    async with slow.start_runner():
        job = await slow.start_comparison()
        await slow.starts.wait()
        await slow.world.store_task()
        assert ((await slow.wait_for_job(job)).error.exit_code, slow.removed) == (5, [False])


async def test_comparison_cannot_resume_without_in_memory_queries(slow: HangingSandbox, wording) -> None:
    service, job = slow.world.service, await slow.start_comparison()
    other = Leases(service.store.database, service.clock, "another", 10)
    assert [len((await leases.find_work(JobKind)).with_job) for leases in (service.leases, other)] == [1, 0]
    service.comparisons.sensitive_values.by_job.clear()
    async with slow.start_runner():
        assert (await slow.wait_for_job(job)).error.message == wording
    assert (slow.starts.is_set(), slow.removed) == (False, [True])


async def test_unexpected_error_does_not_leak_values_to_database_or_log(slow: HangingSandbox, capsys) -> None:
    slow.failure = KeyError(SECRET)
    async with slow.start_runner():
        error = (await slow.wait_for_job(await slow.start_comparison())).error
    assert "KeyError" in error.message
    assert "run.py:" in error.message
    assert SECRET not in f"{await dump_rows(slow.world.service.store.database)}{capsys.readouterr()}"


@pytest.mark.parametrize(
    ("request_", "kind", "field"),
    [
        pytest.param(CompareRequest("opensearch:1.3.20"), RefusedError, None, id="older-version"),
        pytest.param(CompareRequest(NEW, node="nowhere"), UsageError, "on", id="unknown-node"),
        pytest.param(CompareRequest(NEW, ("nothing*",)), UsageError, "indices", id="unknown-index"),
        pytest.param(CompareRequest(NEW, queries="DELETE books"), UsageError, "queries", id="not-a-search"),
        pytest.param(CompareRequest(NEW, fail_on=("aplication",)), UsageError, "fail_on", id="unknown-finding"),
        pytest.param(CompareRequest(NEW, listen_s=1e9), UsageError, "listen", id="long-capture"),
        pytest.param(CompareRequest(NEW), RefusedError, None, id="low-memory"),
    ],
)
async def test_invalid_comparison_request_is_not_stored(
    slow: HangingSandbox, request_, kind, field: str | None, wording
) -> None:
    slow.has = replace(slow.has, memory_bytes=GIB)
    with pytest.raises(kind) as raised:
        await slow.start_comparison(request_)
    assert raised.value.field == field
    assert re.sub(r"books-ess-esn-\d-1", "<node>", raised.value.message) == wording
    assert await slow.world.service.comparisons.list_recent(slow.world.cluster) == ()


async def store_finished_comparison(slow: HangingSandbox, request: CompareRequest = REQUEST, **changes):
    """Store and return a finished comparison with one difference and its example.

    The difference has the form that release 1f3a1b29 recorded. `changes` replace fields of the outcome.
    """
    service, job = slow.world.service, await slow.start_comparison(replace(request, show_values=True))
    difference = Difference(
        Change.TOTAL, "Searches with min_score find other documents", "1,325 hits", "0 hits", "Choose it anew.",
        '_search {"min_score": "?"}', {Origin.FILE: 1}, ("<b>books",), ("title",), (1,),
    )  # fmt: skip
    outcome = Outcome((CopiedIndex("books", 12_000),), (), job.comparison.unread, {Origin.FILE: 1}, (difference,))
    async with service.leases.hold(job.cluster_id) as lease:
        journal = JobJournal(service.store.database, lease)
        await journal.record_job_comparison(job.id, replace(job.comparison, outcome=replace(outcome, **changes)))
        await journal.end_job(job.id, JobStatus.SUCCESS)
    service.comparisons.sensitive_values.finish_job(job.id, (Example(f"GET _search {SECRET}", "a", "b"),))
    return await JobStore(service.store.database).get(job.id)


async def test_query_values_are_shown_only_to_owner_on_request(slow: HangingSandbox, wording) -> None:
    api, cluster = slow.world.api, slow.world.cluster.id
    owner = await sign_in_with_link(api, await create_sign_in_link(api, api.app.state.owner_token))
    assert (
        "Not compared"
        in (await owner.get(f"/clusters/{cluster}/upgrade", params={"image": NEW}, follow_redirects=True)).text
    )
    job = await store_finished_comparison(slow)
    address, token = f"/clusters/{cluster}/comparisons/last", {"X-Auth-Token": api.app.state.owner_token}
    for path in (address, f"{address}/report", f"/api/v1{address}", f"/api/v1{address}/report"):
        text = (await owner.get(path, headers=token)).raise_for_status().text
        assert ("1,325 hits" in text, SECRET in text) == (True, False), path
        with_values = (await owner.get(path, params={"values": "true"}, headers=token)).text
        assert (SECRET in with_values) == path.startswith("/api"), path
    assert "<b>books" not in (await owner.get(address)).text
    assert (await slow.world.call("GET", f"/api/v1{address}", {"values": "true"})).status_code == 403
    comparison = (await slow.world.call("GET", f"/api/v1{address}")).json()
    lines = [line.plain for line in render_comparison(comparison).lines]
    assert "    2.19.4   1,325 hits" in lines
    assert [line.replace(job.comparison.node, "<node>") for line in lines] == wording
    checked = await slow.world.call("POST", f"/api/v1/clusters/{cluster}/checks", body={"image": NEW})
    (fact,) = (candidate for candidate in checked.json()["summary"]["facts"] if candidate["label"] == "Query results")
    assert fact["answer"] == wording


async def test_comparison_on_idle_cluster_does_not_claim_to_wait(slow: HangingSandbox) -> None:
    assert "waiting" not in (await slow.start_comparison()).progress["stage"]


async def test_all_views_show_document_counts_and_completion_command(slow: HangingSandbox) -> None:
    api, url = slow.world.api, f"/clusters/{slow.world.cluster.id}"
    coverage = DataCoverage(20_000, 50_000, 1, 1, complete=False, needs_snapshot=True)
    await store_finished_comparison(slow, replace(REQUEST, file_path="/srv/q.txt"), coverage=coverage, differences=())
    result = (await slow.world.call("GET", f"/api/v1{url}/comparisons/last")).json()
    command = f"shardlift snapshot create books && shardlift compare books --to {NEW.partition(':')[2]}"
    assert result["coverage"]["command"] == f"{command} --queries /srv/q.txt"

    owner = await sign_in_with_link(api, await create_sign_in_link(api, api.app.state.owner_token))
    check = await slow.world.call("POST", f"/api/v1{url}/checks", body={"image": NEW})
    for view in (
        "\n".join(line.plain for line in render_comparison(result).lines),
        html.unescape((await owner.get(f"{url}/comparisons/last")).text),
        html.unescape((await owner.get(f"{url}/comparisons/last/report")).text),
        check.text,
    ):
        assert "20,000 of 50,000 documents" in view
        assert result["coverage"]["command"] in view
    assert "comparison_passed" not in check.text


@pytest.mark.parametrize("route", ["upgrade", "route"])
async def test_failed_comparison_blocks_unless_it_is_ignored(slow: HangingSandbox, route: str) -> None:
    api, url = slow.world.api, f"/clusters/{slow.world.cluster.id}"
    await store_finished_comparison(slow)
    check = (await slow.world.call("POST", f"/api/v1{url}/checks", body={"image": NEW})).json()
    (block,) = (finding for finding in check["findings"] if finding["severity"] == "block")
    assert (check["ok"], block["rule"]) == (False, "comparison_passed")
    assert block["commands"][0].endswith("--queries FILE")

    owner = await sign_in_with_link(api, await create_sign_in_link(api, api.app.state.owner_token))
    page = await owner.get(f"{url}/upgrade", params={"image": NEW}, follow_redirects=True)
    assert "min_score" in page.text

    assert (await slow.world.call("POST", f"/api/v1{url}/{route}", body={"image": NEW})).status_code == 412
    body = {"image": NEW, "ignore_rules": ["comparison_passed"]}
    (
        await owner.post(f"/api/v1{url}/{route}", json=body, headers={"X-Auth-Token": api.app.state.owner_token})
    ).raise_for_status()
    _, (task,) = await slow.world.service.store.list_tasks(slow.world.cluster.id, limit=1)
    assert "comparison_passed" in [finding.rule for finding in task.plan.findings]


@pytest.mark.parametrize("word", ["лампа", "\t\r\n"])
async def test_query_file_at_size_limit_is_accepted(slow: HangingSandbox, tmp_path: Path, word: str) -> None:
    api, url, file = slow.world.api, f"/clusters/{slow.world.cluster.id}", tmp_path / "queries"
    file.write_bytes(f"GET _count\n# {word * ((699 << 10) // len(word.encode()))}".encode())
    owner, body = (
        await sign_in_with_link(api, await create_sign_in_link(api, api.app.state.owner_token)),
        read_query_file(file),
    )
    assert (await owner.submit_form(f"{url}/compare", image=NEW, **body)).status_code == 303
    request = {"content": json.dumps({"image": NEW, **body}), "headers": {"X-Auth-Token": api.app.state.owner_token}}
    assert (await owner.post(f"/api/v1{url}/comparisons", **request)).status_code == 202


def extract_heading(page: str) -> str:
    (heading,) = re.findall(r"<h1\b.*?</h1>", page, re.DOTALL)
    return " ".join(re.sub(r"<[^>]+>", "", heading).split())


async def test_web_ui_starts_shows_and_aborts_comparison(slow: HangingSandbox, wording) -> None:
    api, url = slow.world.api, f"/clusters/{slow.world.cluster.id}"
    owner = await sign_in_with_link(api, await create_sign_in_link(api, api.app.state.owner_token))
    invalid = await owner.submit_form(f"{url}/compare", image=NEW, listen="a while", queries=REQUEST.queries)
    assert (invalid.status_code, 'id="error-listen"' in invalid.text, SECRET in invalid.text) == (400, True, True)
    async with slow.start_runner():
        address = (await owner.submit_form(f"{url}/compare", image=NEW, queries=REQUEST.queries)).headers["location"]
        await slow.starts.wait()
        assert extract_heading((await owner.get(address)).text) == wording
        await owner.submit_form(f"{address}/abort")
    assert extract_heading((await owner.get(f"{address}/report")).text) == wording
    assert address in (await owner.get(f"{url}/compare")).text
