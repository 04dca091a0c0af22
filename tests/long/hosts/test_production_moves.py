"""Tests that move nodes of a production-like cluster between hosts and zones, using the CSS SDK under load."""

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
from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer, generate_traffic
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.customized_cluster import ALL_HOSTS, FORCED, PER_HOST_FILES, create_customized_cluster
from tests.support.real_hosts.host_comparison import assert_hosts_match, collect_host_inventory
from tests.support.real_hosts.packages import build_all_packages
from tests.support.real_hosts.rack import BACKUPS, get_host_address, run_temporary_rack
from tests.support.real_hosts.upgrades import (
    adopt_over_ssh,
    approve_and_wait,
    export_credentials,
    fetch_task_from_server,
    reset_host,
    run_blocked_command,
    wait_for_host_cleanup,
)

_HOST_BY_ADDRESS = {get_host_address(name): name for name in ALL_HOSTS}
_BALANCE = "cluster.routing.allocation.awareness.balance"
_TWO_COPIES = {"settings": {"number_of_replicas": 1}}
_DOCUMENTS = 200
_LIST_HOST_STATE = (
    "dpkg-query -W opensearch; sudo find /data /opt /etc/opensearch /etc/shop /etc/sys*/*search* | sort; true"
)


@dataclass
class ProductionCluster:
    books: BooksCluster
    home: Path
    server: KillableServer

    def call(self, method: str, path: str, body: object = None) -> httpx.Response:
        """Send a request to the first available node."""
        for host in reversed(ALL_HOSTS):
            with suppress(httpx.TransportError):
                if (response := self.books.request(method, path, body, host=host)).status_code != 503:
                    return response
        return httpx.Response(503, request=httpx.Request(method, path))

    def fetch_node_locations(self) -> dict[str, tuple[str, str]]:
        """Return the host and rack of each node, as reported by the cluster."""
        nodes = self.call("GET", "/_nodes").json()["nodes"].values()
        return {node["name"]: (_HOST_BY_ADDRESS[node["ip"]], node["attributes"]["rack"]) for node in nodes}

    def fetch_settings(self) -> dict[str, str]:
        response = self.call("GET", "/_cluster/settings?flat_settings=true").json()
        return response["persistent"] | response["transient"]

    def read_config_lines(self, host: str) -> list[str]:
        return self.books.rack.run(host, "sudo cat /etc/opensearch/opensearch.yml").splitlines()

    async def wait_until_green(self) -> None:
        """Wait until the cluster is green with three nodes, and assert that no initial documents were lost."""
        health = "/_cluster/health?wait_for_status=green&wait_for_nodes=3&timeout=2s"
        async with asyncio.timeout(600):
            while not (await asyncio.to_thread(self.call, "GET", health)).is_success:  # noqa: ASYNC110
                await asyncio.sleep(1)
        assert self.call("GET", "/shelf/_count").json()["count"] == _DOCUMENTS

    def add_spare_hosts(self, **zones: str) -> None:
        for host, zone in zones.items():
            reset_host(self.books, host)
            run_cli_command(self.home, "host", "add", "books", host, "--zone", zone)

    def create_sdk_client(self) -> tuple[CssClient, str]:
        keys = json.loads(run_cli_command(self.home, "credentials", "--json"))
        url = json.loads((self.home / "serve.json").read_text())["url"]
        credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
        cluster_id = json.loads(run_cli_command(self.home, "cluster", "show", "books", "--json"))["cluster_id"]
        return CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build(), cluster_id

    def change_zones(self, source: str, target: str, how: str) -> str:
        client, cluster_id = self.create_sdk_client()
        body = UpdateAzByInstanceTypeReq(source, target, how, "css_agency", indices_backup_check=False)
        client.update_az_by_instance_type(UpdateAzByInstanceTypeRequest(cluster_id, "all", body))
        return str(self.fetch_migration_detail().id)

    def fetch_migration_detail(self) -> Any:
        client, cluster_id = self.create_sdk_client()
        return client.upgrade_detail(UpgradeDetailRequest(cluster_id, action_mode="AZ_MIGRATION")).detail_list[0]

    async def assert_task_succeeds(self, task_id: str) -> None:
        task = await approve_and_wait(self.home, self.server, task_id)
        print(task["status"], task["fail_message"])
        assert task["status"] == "SUCCESS"

    @asynccontextmanager
    async def generate_load(self, hosts: tuple[str, ...] = ALL_HOSTS) -> AsyncIterator[None]:
        self.call("DELETE", "/books")
        self.call("PUT", "/books?wait_for_active_shards=all", _TWO_COPIES).raise_for_status()
        after: list[str] = []
        async with generate_traffic(
            [f"https://{get_host_address(name)}:9200" for name in hosts], self.books.ca, after=after
        ):
            yield
            await self.wait_until_green()
            after += [f"https://{get_host_address(host)}:9200" for host, _ in self.fetch_node_locations().values()]

    @asynccontextmanager
    async def create_indices_continuously(self) -> AsyncIterator[None]:
        """Create an index every few seconds during the block, as rollovers do, and assert that none is rejected."""
        results = []

        async def create_indices() -> None:
            for number in count():
                response = await asyncio.to_thread(self.call, "PUT", f"/daily-{number}?timeout=2s", _TWO_COPIES)
                results.append(
                    response.status_code if response.is_success or "already_exists" in response.text else response.text
                )
                await asyncio.to_thread(self.call, "DELETE", f"/daily-{number - 1}")
                await asyncio.sleep(8)

        creating = asyncio.create_task(create_indices())
        try:
            yield
        finally:
            creating.cancel()
        assert [result for result in results if isinstance(result, str)] == []
        assert len(results) > 5


@pytest.fixture
def company(tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProductionCluster]:
    needs.require_root()
    build_all_packages()
    with run_temporary_rack(len(ALL_HOSTS)) as rack:
        cluster = ProductionCluster(create_customized_cluster(rack, tmp_path), fast_home, KillableServer(fast_home))
        analysis = {"analyzer": {"default": {"type": "standard", "stopwords_path": "analysis/stop.txt"}}}
        for path, body in (
            ("/shelf", {"settings": {"number_of_shards": 2, "number_of_replicas": 1, "analysis": analysis}}),
            *((f"/shelf/_doc/{number}", {"title": f"the book {number}"}) for number in range(_DOCUMENTS)),
            ("/_snapshot/nightly", {"type": "fs", "settings": {"location": f"{BACKUPS}/nightly"}}),
            ("/_cluster/settings", {"persistent": {_BALANCE: True}}),
        ):
            cluster.books.request("PUT", path, body).raise_for_status()
        export_credentials(cluster.books, monkeypatch)
        cluster.server.start()
        try:
            adopt_over_ssh(cluster.books, fast_home)
            yield cluster
        finally:
            cluster.server.kill()
            print((fast_home / "server.log").read_text()[-3000:])


async def test_nodes_move_between_hosts_and_zones_unattended(company: ProductionCluster) -> None:
    """All scenarios share one cluster, because creating it takes as long as two moves."""
    for part in (
        verify_check_reports_host_problems,
        verify_zone_migration,
        verify_reboot_of_all_hosts,
        verify_expansion_to_three_zones,
        verify_abort_during_move,
        verify_dead_host_replacement,
    ):
        print("====", part.__name__)
        await part(company)
        print(company.fetch_node_locations(), company.fetch_settings())


async def verify_check_reports_host_problems(company: ProductionCluster) -> None:
    rack, args = company.books.rack, ("migrate", "books", "--from", "a", "--to", "c", "--check")
    for host in ("h4", "h5"):
        run_cli_command(company.home, "host", "add", "books", host, "--zone", "c")
    rack.run("h4", f"sudo umount {BACKUPS} && sudo rmdir {BACKUPS}")
    rack.run("h5", "sudo mkdir -m 700 /data")
    print(run_blocked_command(company.home, *args))
    report = json.loads(run_blocked_command(company.home, *args, "--json"))
    blocking = {
        (finding["subject"], finding["reason"]) for finding in report["findings"] if finding["severity"] == "block"
    }
    assert {(host, reason.partition(" is valid for")[0]) for host, reason in blocking} == {
        ("h4", f"the snapshot directory {BACKUPS} does not exist on h4"),
        ("h5", "the user opensearch cannot enter /data"),
        ("h4", PER_HOST_FILES[0]),
        ("h5", PER_HOST_FILES[0]),
    }


async def verify_zone_migration(company: ProductionCluster) -> None:
    rack = company.books.rack
    company.add_spare_hosts(h4="c", h5="c")
    old = {name: collect_host_inventory(rack, name) for name in ("h1", "h2")}
    before = {name: company.read_config_lines(name) for name in HOSTS}
    report = json.loads(
        run_cli_command(company.home, "migrate", "books", "--from", "a", "--to", "c", "--check", "--json")
    )
    async with company.generate_load(), company.create_indices_continuously():
        await company.assert_task_succeeds(await asyncio.to_thread(company.change_zones, "a", "c", "az_migrate"))
    await wait_for_host_cleanup(rack, ALL_HOSTS)
    detail = company.fetch_migration_detail()
    assert (detail.status, detail.execute_times) == ("SUCCESS", "1")
    assert company.fetch_node_locations() == {"h1": ("h4", "c"), "h2": ("h5", "c"), "h3": ("h3", "b")}
    assert company.fetch_settings() == {FORCED: "b,c", _BALANCE: "true"}
    for name, host in (("h1", "h4"), ("h2", "h5")):
        assert_hosts_match(old[name], collect_host_inventory(rack, host), own=PER_HOST_FILES)
    for host in ("h3", "h4", "h5"):
        assert {f"{FORCED}: b,c", "discovery.seed_hosts: [h4, h5, h3] # by name"} <= {*company.read_config_lines(host)}
    predicted = {
        (change["new_host"] or name, line[1:])
        for change in report["file_changes"]
        for name in change["nodes"]
        for line in change["diff"].splitlines()[2:]
        if line.startswith("+")
    }
    origins = {"h1": "h1", "h2": "h2", "h3": "h3", "h4": "h1", "h5": "h2"}
    written = {
        (host, line)
        for host, of in origins.items()
        for line in company.read_config_lines(host)
        if line not in before[of]
    }
    assert predicted == written
    company.call("PUT", "/_snapshot/nightly/moved?wait_for_completion=true").raise_for_status()


async def verify_reboot_of_all_hosts(company: ProductionCluster) -> None:
    rack, before = company.books.rack, company.fetch_node_locations()
    boots = {host: rack.run(host, "systemctl show -p UserspaceTimestampMonotonic") for host in ALL_HOSTS}
    for host in ALL_HOSTS:
        rack.run_ssh(host, "sudo systemctl reboot", capture_output=True)
    async with asyncio.timeout(300):
        for host, boot in boots.items():
            args = ("systemctl show -p UserspaceTimestampMonotonic",)
            while rack.run_ssh(host, *args, capture_output=True).stdout.decode() in {boot, ""}:  # noqa: ASYNC110
                await asyncio.sleep(0.5)
    await company.wait_until_green()
    assert company.fetch_node_locations() == before
    assert [rack.run(host, "systemctl is-active opensearch; true") for host in ("h1", "h2")] == ["inactive\n"] * 2


async def verify_expansion_to_three_zones(company: ProductionCluster) -> None:
    company.call("PUT", "/_cluster/settings", {"persistent": {_BALANCE: None}}).raise_for_status()
    company.add_spare_hosts(h6="d")
    async with company.generate_load():
        await company.assert_task_succeeds(
            await asyncio.to_thread(company.change_zones, "b,c", "b,c,d", "multi_az_change")
        )
    assert company.fetch_node_locations() == {"h1": ("h4", "c"), "h2": ("h6", "d"), "h3": ("h3", "b")}
    assert company.fetch_settings() == {FORCED: "b,c,d"}
    assert f"{FORCED}: b,c,d" in company.read_config_lines("h4")


async def verify_abort_during_move(company: ProductionCluster) -> None:
    """Abort a two-node migration while the first node is down.

    The first node must complete its move, and the target host of the second must be unchanged.
    """
    rack, before = company.books.rack, company.fetch_node_locations()
    company.add_spare_hosts(h1="e", h2="f")
    bare = {host: rack.run(host, _LIST_HOST_STATE) for host in ("h1", "h2")}

    def has_stopped_node(task: dict[str, Any] | None) -> bool:
        assert task is None or task["status"] == "RUNNING", task and task["fail_message"]
        steps = task["steps"] if task else ()
        return any(step["order"] == SubStep.NODE_SHUTDOWN and step["status"] == "SUCCESS" for step in steps)

    async with company.generate_load():
        task_id = await asyncio.to_thread(company.change_zones, "b,c,d", "b,e,f", "multi_az_change")
        while not has_stopped_node(await asyncio.to_thread(fetch_task_from_server, company.home, task_id)):  # noqa: ASYNC110
            await asyncio.sleep(0.3)
        await asyncio.to_thread(run_cli_command, company.home, "task", "abort", task_id)
        task = await approve_and_wait(company.home, company.server, task_id)
    await wait_for_host_cleanup(rack, ALL_HOSTS)
    assert company.fetch_migration_detail().status == "PARTIAL_FAILED"
    (arrived,) = {*company.fetch_node_locations().values()} - {*before.values()}
    (unused,) = bare.keys() - {arrived[0]}
    assert rack.run(unused, _LIST_HOST_STATE) == bare[unused]
    assert company.fetch_settings() == {FORCED: "b,c,d"}
    (empty,) = {*"bcd"} - {zone for _, zone in company.fetch_node_locations().values()}
    assert f"remove {empty} from {FORCED}" in task["fail_message"]
    remaining_zones = ",".join(zone for zone in "bcd" if zone != empty)
    company.call("PUT", "/_cluster/settings", {"persistent": {FORCED: remaining_zones}}).raise_for_status()


async def verify_dead_host_replacement(company: ProductionCluster) -> None:
    rack, before = company.books.rack, company.fetch_node_locations()
    company.add_spare_hosts(h5="b")
    rack.kill("h3")
    async with asyncio.timeout(300):
        health = "/_cluster/health?wait_for_nodes=2&timeout=2s"
        while not (await asyncio.to_thread(company.call, "GET", health)).is_success:  # noqa: ASYNC110
            await asyncio.sleep(1)
    async with company.generate_load(tuple(host for host in ALL_HOSTS if host != "h3")):
        args = ("replace", "books", "h3", "--with", "h5", "--no-migrate-data", "--json")
        await company.assert_task_succeeds(
            json.loads(await asyncio.to_thread(run_cli_command, company.home, *args))["task_id"]
        )
    assert company.fetch_node_locations() == before | {"h3": ("h5", "b")}
    for host, _ in company.fetch_node_locations().values():
        assert "h3" not in next(
            line for line in company.read_config_lines(host) if line.startswith("discovery.seed_hosts")
        )
