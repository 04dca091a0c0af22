"""Tests that move nodes of a production-like cluster between hosts and zones, using the CSS SDK under load."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

import httpx
import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss.v1 import (
    CssClient,
    UpdateAzByInstanceTypeReq,
    UpdateAzByInstanceTypeRequest,
    UpgradeDetailRequest,
)

from shardlift.model import SubStep
from tests.support import needs
from tests.support.engine.server import Server, probed
from tests.support.quick_start import command
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.company import ALL_HOSTS, FORCED, OWN_FILES, make_company
from tests.support.real_hosts.packages import prepare_all
from tests.support.real_hosts.rack import BACKUPS, address, temporary_rack
from tests.support.real_hosts.sameness import all_of, assert_same
from tests.support.real_hosts.upgrades import adopt, ended, log_in, nothing_left, refused, renew, shown

_HOST_AT = {address(name): name for name in ALL_HOSTS}
_BALANCE = "cluster.routing.allocation.awareness.balance"
_TWO_COPIES = {"settings": {"number_of_replicas": 1}}
_DOCUMENTS = 200
_BARE = "dpkg-query -W opensearch; sudo find /data /opt /etc/opensearch /etc/shop /etc/sys*/*search* | sort; true"


@dataclass
class Company:
    books: Books
    home: Path
    server: Server

    def call(self, method: str, path: str, body: object = None) -> httpx.Response:
        """Send a request to the first available node."""
        for host in reversed(ALL_HOSTS):
            with suppress(httpx.TransportError):
                if (answer := self.books.call(method, path, body, host=host)).status_code != 503:
                    return answer
        return httpx.Response(503, request=httpx.Request(method, path))

    def places(self) -> dict[str, tuple[str, str]]:
        """Return the host and rack of each node, as reported by the cluster."""
        nodes = self.call("GET", "/_nodes").json()["nodes"].values()
        return {one["name"]: (_HOST_AT[one["ip"]], one["attributes"]["rack"]) for one in nodes}

    def settings(self) -> dict[str, str]:
        found = self.call("GET", "/_cluster/settings?flat_settings=true").json()
        return found["persistent"] | found["transient"]

    def file_of(self, host: str) -> list[str]:
        return self.books.rack.run(host, "sudo cat /etc/opensearch/opensearch.yml").splitlines()

    async def green(self) -> None:
        """Wait until the cluster is green with three nodes, and assert that no initial documents were lost."""
        health = "/_cluster/health?wait_for_status=green&wait_for_nodes=3&timeout=2s"
        async with asyncio.timeout(600):
            while not (await asyncio.to_thread(self.call, "GET", health)).is_success:  # noqa: ASYNC110
                await asyncio.sleep(1)
        assert self.call("GET", "/shelf/_count").json()["count"] == _DOCUMENTS

    def offer(self, **zones: str) -> None:
        for host, zone in zones.items():
            renew(self.books, host)
            command(self.home, "host", "add", "books", host, "--zone", zone)

    def sdk(self) -> tuple[CssClient, str]:
        keys = json.loads(command(self.home, "credentials", "--json"))
        url = json.loads((self.home / "serve.json").read_text())["url"]
        credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
        cluster_id = json.loads(command(self.home, "cluster", "show", "books", "--json"))["cluster_id"]
        return CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build(), cluster_id

    def change_zones(self, source: str, target: str, how: str) -> str:
        client, cluster_id = self.sdk()
        body = UpdateAzByInstanceTypeReq(source, target, how, "css_agency", indices_backup_check=False)
        client.update_az_by_instance_type(UpdateAzByInstanceTypeRequest(cluster_id, "all", body))
        return str(self.detail().id)

    def detail(self) -> Any:
        client, cluster_id = self.sdk()
        return client.upgrade_detail(UpgradeDetailRequest(cluster_id, action_mode="AZ_MIGRATION")).detail_list[0]

    async def succeeds(self, task_id: str) -> None:
        task = await ended(self.home, self.server, task_id)
        print(task["status"], task["fail_message"])
        assert task["status"] == "SUCCESS"

    @asynccontextmanager
    async def under_load(self, hosts: tuple[str, ...] = ALL_HOSTS) -> AsyncIterator[None]:
        self.call("DELETE", "/books")
        self.call("PUT", "/books?wait_for_active_shards=all", _TWO_COPIES).raise_for_status()
        after: list[str] = []
        async with probed([f"https://{address(name)}:9200" for name in hosts], self.books.ca, after=after):
            yield
            await self.green()
            after += [f"https://{address(host)}:9200" for host, _ in self.places().values()]

    @asynccontextmanager
    async def creating_indices(self) -> AsyncIterator[None]:
        """Create an index every few seconds during the block, as rollovers do, and assert that none is rejected."""
        answers = []

        async def create() -> None:
            for number in count():
                made = await asyncio.to_thread(self.call, "PUT", f"/daily-{number}?timeout=2s", _TWO_COPIES)
                answers.append(made.status_code if made.is_success or "already_exists" in made.text else made.text)
                await asyncio.to_thread(self.call, "DELETE", f"/daily-{number - 1}")
                await asyncio.sleep(8)

        creating = asyncio.create_task(create())
        try:
            yield
        finally:
            creating.cancel()
        assert [one for one in answers if isinstance(one, str)] == []
        assert len(answers) > 5


@pytest.fixture
def company(tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Company]:
    needs.root()
    prepare_all()
    with temporary_rack(len(ALL_HOSTS)) as rack:
        made = Company(make_company(rack, tmp_path), fast_home, Server(fast_home))
        words = {"analyzer": {"default": {"type": "standard", "stopwords_path": "analysis/stop.txt"}}}
        for path, body in (
            ("/shelf", {"settings": {"number_of_shards": 2, "number_of_replicas": 1, "analysis": words}}),
            *((f"/shelf/_doc/{number}", {"title": f"the book {number}"}) for number in range(_DOCUMENTS)),
            ("/_snapshot/nightly", {"type": "fs", "settings": {"location": f"{BACKUPS}/nightly"}}),
            ("/_cluster/settings", {"persistent": {_BALANCE: True}}),
        ):
            made.books.call("PUT", path, body).raise_for_status()
        log_in(made.books, monkeypatch)
        made.server.start()
        try:
            adopt(made.books, fast_home)
            yield made
        finally:
            made.server.kill()
            print((fast_home / "server.log").read_text()[-3000:])


async def test_nodes_change_hosts_and_zones_without_help(company: Company) -> None:
    """All scenarios share one cluster, because creating it takes as long as two moves."""
    for part in (check_foresees, zone_a_becomes_c, all_hosts_reboot, spread_over_three, abort_in_a_move, dead_host):
        print("====", part.__name__)
        await part(company)
        print(company.places(), company.settings())


async def check_foresees(company: Company) -> None:
    rack, words = company.books.rack, ("migrate", "books", "--from", "a", "--to", "c", "--check")
    for host in ("h4", "h5"):
        command(company.home, "host", "add", "books", host, "--zone", "c")
    rack.run("h4", f"sudo umount {BACKUPS} && sudo rmdir {BACKUPS}")
    rack.run("h5", "sudo mkdir -m 700 /data")
    print(refused(company.home, *words))
    report = json.loads(refused(company.home, *words, "--json"))
    blocking = {(one["subject"], one["reason"]) for one in report["findings"] if one["severity"] == "block"}
    assert {(host, reason.partition(" is valid for")[0]) for host, reason in blocking} == {
        ("h4", f"the snapshot directory {BACKUPS} does not exist on h4"),
        ("h5", "the user opensearch cannot enter /data"),
        ("h4", OWN_FILES[0]),
        ("h5", OWN_FILES[0]),
    }


async def zone_a_becomes_c(company: Company) -> None:
    rack = company.books.rack
    company.offer(h4="c", h5="c")
    old = {name: all_of(rack, name) for name in ("h1", "h2")}
    before = {name: company.file_of(name) for name in HOSTS}
    report = json.loads(command(company.home, "migrate", "books", "--from", "a", "--to", "c", "--check", "--json"))
    async with company.under_load(), company.creating_indices():
        await company.succeeds(await asyncio.to_thread(company.change_zones, "a", "c", "az_migrate"))
    await nothing_left(rack, ALL_HOSTS)
    detail = company.detail()
    assert (detail.status, detail.execute_times) == ("SUCCESS", "1")
    assert company.places() == {"h1": ("h4", "c"), "h2": ("h5", "c"), "h3": ("h3", "b")}
    assert company.settings() == {FORCED: "b,c", _BALANCE: "true"}
    for name, host in (("h1", "h4"), ("h2", "h5")):
        assert_same(old[name], all_of(rack, host), own=OWN_FILES)
    for host in ("h3", "h4", "h5"):
        assert {f"{FORCED}: b,c", "discovery.seed_hosts: [h4, h5, h3] # by name"} <= {*company.file_of(host)}
    foreseen = {
        (one["new_host"] or name, line[1:])
        for one in report["file_changes"]
        for name in one["nodes"]
        for line in one["diff"].splitlines()[2:]
        if line.startswith("+")
    }
    origins = {"h1": "h1", "h2": "h2", "h3": "h3", "h4": "h1", "h5": "h2"}
    written = {(host, line) for host, of in origins.items() for line in company.file_of(host) if line not in before[of]}
    assert foreseen == written
    company.call("PUT", "/_snapshot/nightly/moved?wait_for_completion=true").raise_for_status()


async def all_hosts_reboot(company: Company) -> None:
    rack, before = company.books.rack, company.places()
    boots = {host: rack.run(host, "systemctl show -p UserspaceTimestampMonotonic") for host in ALL_HOSTS}
    for host in ALL_HOSTS:
        rack.ssh(host, "sudo systemctl reboot", capture_output=True)
    async with asyncio.timeout(300):
        for host, boot in boots.items():
            look = ("systemctl show -p UserspaceTimestampMonotonic",)
            while rack.ssh(host, *look, capture_output=True).stdout.decode() in {boot, ""}:  # noqa: ASYNC110
                await asyncio.sleep(0.5)
    await company.green()
    assert company.places() == before
    assert [rack.run(host, "systemctl is-active opensearch; true") for host in ("h1", "h2")] == ["inactive\n"] * 2


async def spread_over_three(company: Company) -> None:
    company.call("PUT", "/_cluster/settings", {"persistent": {_BALANCE: None}}).raise_for_status()
    company.offer(h6="d")
    async with company.under_load():
        await company.succeeds(await asyncio.to_thread(company.change_zones, "b,c", "b,c,d", "multi_az_change"))
    assert company.places() == {"h1": ("h4", "c"), "h2": ("h6", "d"), "h3": ("h3", "b")}
    assert company.settings() == {FORCED: "b,c,d"}
    assert f"{FORCED}: b,c,d" in company.file_of("h4")


async def abort_in_a_move(company: Company) -> None:
    """Abort a two-node migration while the first node is down.

    The first node must complete its move, and the target host of the second must be unchanged.
    """
    rack, before = company.books.rack, company.places()
    company.offer(h1="e", h2="f")
    bare = {host: rack.run(host, _BARE) for host in ("h1", "h2")}

    def is_away(task: dict[str, Any] | None) -> bool:
        assert task is None or task["status"] == "RUNNING", task and task["fail_message"]
        steps = task["steps"] if task else ()
        return any(one["order"] == SubStep.NODE_SHUTDOWN and one["status"] == "SUCCESS" for one in steps)

    async with company.under_load():
        task_id = await asyncio.to_thread(company.change_zones, "b,c,d", "b,e,f", "multi_az_change")
        while not is_away(await asyncio.to_thread(shown, company.home, task_id)):  # noqa: ASYNC110
            await asyncio.sleep(0.3)
        await asyncio.to_thread(command, company.home, "task", "abort", task_id)
        task = await ended(company.home, company.server, task_id)
    await nothing_left(rack, ALL_HOSTS)
    assert company.detail().status == "PARTIAL_FAILED"
    (arrived,) = {*company.places().values()} - {*before.values()}
    (unused,) = bare.keys() - {arrived[0]}
    assert rack.run(unused, _BARE) == bare[unused]
    assert company.settings() == {FORCED: "b,c,d"}
    (empty,) = {*"bcd"} - {zone for _, zone in company.places().values()}
    assert f"remove {empty} from {FORCED}" in task["fail_message"]
    left = ",".join(zone for zone in "bcd" if zone != empty)
    company.call("PUT", "/_cluster/settings", {"persistent": {FORCED: left}}).raise_for_status()


async def dead_host(company: Company) -> None:
    rack, before = company.books.rack, company.places()
    company.offer(h5="b")
    rack.kill("h3")
    async with asyncio.timeout(300):
        health = "/_cluster/health?wait_for_nodes=2&timeout=2s"
        while not (await asyncio.to_thread(company.call, "GET", health)).is_success:  # noqa: ASYNC110
            await asyncio.sleep(1)
    async with company.under_load(tuple(host for host in ALL_HOSTS if host != "h3")):
        words = ("replace", "books", "h3", "--with", "h5", "--no-migrate-data", "--json")
        await company.succeeds(json.loads(await asyncio.to_thread(command, company.home, *words))["task_id"])
    assert company.places() == before | {"h3": ("h5", "b")}
    for host, _ in company.places().values():
        assert "h3" not in next(line for line in company.file_of(host) if line.startswith("discovery.seed_hosts"))
