"""Tests of four unmodified API clients against a secured cluster that is adopted over SSH."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.cli_process import run_cli_command
from tests.support.clients.scenario import ActualNodeState, open_client_scenario
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT
from tests.support.engine.server import KillableServer
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.books import HOSTS, SPARE, BooksCluster
from tests.support.real_hosts.rack import BACKUPS, get_host_address
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials, reset_host

_SETTINGS = "/etc/opensearch/opensearch.yml"
_SNAPSHOTS = {"cluster_permissions": ["cluster:admin/snapshot/create", "cluster:admin/snapshot/delete"]}


class AdoptedClusterSite:
    """A scenario backend that reads the actual cluster state directly from the nodes."""

    secured, pause_s, lag_s = True, 1.5, 12.0

    def __init__(self, books: BooksCluster, home: Path) -> None:
        self._books, self._home = books, home
        self._hosts = {get_host_address(name): name for name in (*HOSTS, SPARE)}
        self._http = httpx.Client(
            auth=ADMIN, verify=make_client_ssl_context(books.ca), timeout=httpx.Timeout(10, connect=1)
        )
        self._order = list(self._hosts)
        keys = json.loads(run_cli_command(home, "credentials", "--json"))
        keys["url"] = json.loads((home / "serve.json").read_text())["url"]
        keys["cluster_id"] = json.loads(run_cli_command(home, "cluster", "show", "books", "--json"))["cluster_id"]
        self.environment = {f"CSS_{name.upper()}": str(value) for name, value in keys.items()}

    def _get(self, path: str) -> Any:
        for host in tuple(self._order):
            with suppress(httpx.HTTPError):
                body = self._http.get(f"https://{host}:9200{path}").raise_for_status().json()
                self._order.sort(key=lambda other: other != host)
                return body
        return None

    def fetch_members(self) -> dict[str, ActualNodeState] | None:
        state = self._get("/_cluster/state/nodes?master_timeout=1s")
        disks = self._get("/_nodes/stats/fs?timeout=3s&filter_path=nodes.*.fs.total.total_in_bytes")
        versions = self._get("/_nodes/_all/none?timeout=3s&filter_path=nodes.*.version")
        if None in (state, disks, versions):
            return None
        return {
            node["name"]: ActualNodeState(
                versions["nodes"][data]["version"],
                node["attributes"]["zone"],
                node["transport_address"].partition(":")[0],
                disks["nodes"][data]["fs"]["total"]["total_in_bytes"] >> 30,
                node["ephemeral_id"],
                data,
            )
            for data, node in state["nodes"].items()
            if data in disks["nodes"] and data in versions["nodes"]
        }

    def is_stable(self) -> bool:
        health = self._get("/_cluster/health?wait_for_events=languid") or {}
        return (health.get("status"), health.get("relocating_shards")) == ("green", 0)

    def fetch_snapshots(self) -> dict[str, tuple[str, frozenset[str]]]:
        listed = self._get("/_snapshot/nightly/_all")["snapshots"]
        return {snapshot["snapshot"]: (snapshot["state"], frozenset(snapshot["indices"])) for snapshot in listed}

    def prepare_zone(self, zone: str) -> None:
        (free,) = self._hosts.keys() - {member.address for member in self.fetch_members().values()}
        reset_host(self._books, self._hosts[free])
        run_cli_command(self._home, "host", "add", "books", self._hosts[free], "--zone", zone)

    @contextmanager
    def inject_upgrade_failure(self, node: str, _times: int) -> Iterator[None]:
        host = self._hosts[self.fetch_members()[node].address]
        self._books.rack.run(host, f"echo 'half: [a list' | sudo tee -a {_SETTINGS}")
        yield
        self._books.rack.run(host, f"sudo sed -i '/^half: /d' {_SETTINGS}")


def prepare_cluster(books: BooksCluster) -> None:
    """Set up three zones, an index, a snapshot repository, and snapshot permissions for the account."""
    for host, zone in zip(HOSTS, "abc", strict=True):
        books.rack.run(host, f"sudo tee -a {_SETTINGS}", f"node.attr.zone: {zone}\n".encode())
        books.rack.run(host, "sudo systemctl restart --no-block opensearch")
    for host in HOSTS:
        books.rack.run(host, "sudo systemctl start opensearch")  # blocks until the restart completes
    books.wait_until_ready()
    for path, body in (
        ("/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}),
        ("/_snapshot/nightly", {"type": "fs", "settings": {"location": f"{BACKUPS}/nightly"}}),
        ("/_plugins/_security/api/roles/snapshots", _SNAPSHOTS),
        ("/_plugins/_security/api/rolesmapping/snapshots", {"users": [UPGRADE_ACCOUNT[0]]}),
    ):
        books.request("PUT", path, body).raise_for_status()


def test_all_clients_complete_scenario_on_adopted_cluster(
    programs: dict[str, list[str]], books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    prepare_cluster(books)
    export_credentials(books, monkeypatch)
    server = KillableServer(fast_home)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        with open_client_scenario(AdoptedClusterSite(books, fast_home), programs) as client_scenario:
            client_scenario.run()
    finally:
        server.kill()
        print((fast_home / "server.log").read_text()[-5000:])
