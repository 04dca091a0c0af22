"""Three secured hosts with system indices from OpenSearch 1, adopted with the admin certificate."""

import asyncio
import json
import sqlite3
import subprocess
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import Any

import httpx
import pytest

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.local_server import find_local_server
from tests.support.cli_process import ShardliftProcess
from tests.support.engine import old_system_indices as old
from tests.support.engine.pausing_serve import PausingServer
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.books import HOSTS, INSTALL, BooksCluster, install_opensearch_node, provision_cluster
from tests.support.real_hosts.fixtures import run_test_hosts
from tests.support.real_hosts.rack import BACKUPS, Rack, get_host_address

TARGET = "3.4.0"
INDICES = (old.SECURITY, old.SAVED_OBJECTS, old.MONITORS)
URLS = [f"https://{get_host_address(name)}:9200" for name in HOSTS]
_DEFAULT_USER = UPGRADE_ACCOUNT  # it is in the nodes' files, but is deleted from the security index
_REINDEX = ("reindex", "books", "--for", TARGET, "--system-indices")
_TIMEOUT_S = 1500
_SETTINGS = {
    "cluster.initial_cluster_manager_nodes": [],  # the first node's data already has a cluster
    "path.repo": [BACKUPS],
    "plugins.security.system_indices.enabled": True,
    "plugins.security.system_indices.indices": [old.MONITORS],
}
_UNPACK_DATA = "sudo tar x -C /var/lib/opensearch && sudo chown -R opensearch: /var/lib/opensearch"


@dataclass
class SystemIndexSite:
    """The cluster and its server. `root` has the admin certificate, and `expected` has the original indices."""

    books: BooksCluster
    server: PausingServer
    root: httpx.Client
    expected: dict[str, Any] = field(default_factory=dict)

    def run(self, *words: str, code: int | None = 0) -> str:
        """Run a command and return its stdout. Assert the exit code, unless it is None."""
        output, errors = self.books.saved / "output", self.books.saved / "errors"
        output.write_text("")
        errors.write_text("")
        process = ShardliftProcess(self.server.home, *words, output=output, errors=errors)
        try:
            assert code in {None, process.wait(_TIMEOUT_S)}, output.read_text() + errors.read_text()
        finally:
            process.kill()
        return output.read_text()

    def adopt(self) -> None:
        access = ("--client-cert", str(self.books.saved / "admin.pem"), "--ca", str(self.books.ca), "--ssh", "ops@")
        self.run("cluster", "adopt", "books", self.books.url, *access)

    def list_findings(self) -> list[dict[str, Any]]:
        return list(json.loads(self.run(*_REINDEX, "--check", "--json", code=None))["findings"])

    def rebuild(self) -> None:
        self.run(*_REINDEX, "--yes")

    def start_rebuild(self, index: str, step: str) -> str:
        """Start a rebuild, wait until the server has paused after the step, and return the operation ID."""
        self.server.pause_after(index, step)
        operation = self._connect().post("clusters", "books", "reindex", body={"image": TARGET, "system_indices": True})
        self.server.wait_until_paused()
        return str(operation["operation_id"])

    def wait_for(self, operation_id: str) -> str:
        deadline_s = time.monotonic() + _TIMEOUT_S
        while (operation := self._connect().get("operations", operation_id))["status"] == "RUNNING":
            assert time.monotonic() < deadline_s, operation
            time.sleep(0.5)
        print(operation)
        return str(operation["status"])

    def kill_node(self, host: str) -> None:
        self.books.rack.run(host, "sudo systemctl kill -s KILL opensearch; sudo systemctl stop opensearch")

    def kill_master(self) -> str:
        host = self.root.get("/_cat/master?h=node").raise_for_status().text.strip()
        self.kill_node(host)
        return host

    def start_nodes(self, *hosts: str) -> None:
        for host in hosts:
            self.books.rack.run(host, "sudo systemctl start --no-block opensearch")
        self._wait_until_green()

    def restore_old_indices(self) -> None:
        names = ",".join(INDICES)
        self.root.delete(f"/{names}?ignore_unavailable").raise_for_status()
        self.root.post("/_snapshot/own/old/_restore?wait_for_completion", json={"indices": names}).raise_for_status()
        self._wait_until_green()
        self.run("snapshot", "create", "books", "--repository", "own")  # it also has a foreign snapshot

    def assert_logins(self) -> None:
        for host in self.books.hosts:
            account = self.books.request("GET", "/_plugins/_security/authinfo", login=old.ANALYST, host=host).json()
            assert ("sales" in account["roles"], account["tenants"]["sales"]) == (True, True)
            assert self.books.request("GET", "/", login=_DEFAULT_USER, host=host).status_code == 401

    def assert_rebuilt(self, added: Mapping[str, Mapping[str, Any]] | None = None) -> None:
        """Assert that all indices are new and equal apart from the added documents, and that nothing is left over."""
        for index, expected in self.expected.items():
            documents = {**expected["documents"], **(added or {}).get(index, {})}
            assert old.read_index(self.root, index) == {**expected, "documents": documents}
            assert old.read_creation_version(self.root, index) == self.books.version
        assert self.root.get("/.*?expand_wildcards=all").json().keys() == set(INDICES)
        with closing(sqlite3.connect(self.server.home / "shardlift.db", timeout=60)) as database:
            assert database.execute("SELECT name FROM saved_index").fetchall() == []
        self.assert_logins()

    @contextmanager
    def watch_default_password(self) -> Iterator[None]:
        """Keep trying the account from the nodes' files on every node, and assert that none ever accepts it."""
        stop, statuses = Event(), set[int]()

        def try_logins() -> None:
            while not stop.wait(1):
                for host in HOSTS:
                    with suppress(httpx.TransportError):
                        statuses.add(self.books.request("GET", "/", login=_DEFAULT_USER, host=host).status_code)

        with ThreadPoolExecutor() as pool:
            watcher = pool.submit(try_logins)
            try:
                yield
            finally:
                stop.set()
            watcher.result()
        assert statuses - {503} == {401}, statuses

    def _connect(self) -> NativeApiClient:
        server = find_local_server(self.server.home)
        assert server is not None
        return NativeApiClient(server)

    def _wait_until_green(self) -> None:
        deadline_s = time.monotonic() + _TIMEOUT_S
        while time.monotonic() < deadline_s:
            with suppress(httpx.TransportError):
                health = "/_cluster/health?wait_for_status=green&wait_for_nodes=3&wait_for_events=languid&timeout=1s"
                if all(self.root.get(url + health).is_success for url in URLS):
                    return
            time.sleep(0.5)
        raise AssertionError("the cluster is not green")


@contextmanager
def run_site(
    directory: Path, hosts: tuple[str, ...] = HOSTS, own_indices: tuple[str, ...] = ()
) -> Iterator[SystemIndexSite]:
    """Create and adopt the cluster. Its nodes still have `allow_default_init_securityindex`."""
    asyncio.run(old.create_old_data(directory / "data", own=own_indices))
    data = subprocess.run(["tar", "c", "-C", directory / "data", "."], stdout=subprocess.PIPE, check=True).stdout

    def install(rack: Rack, host: str, certs: Path, java: str) -> None:
        more = _SETTINGS | {"discovery.seed_hosts": [get_host_address(name) for name in hosts]}
        install_opensearch_node(rack, host, certs, java, more=more, script=INSTALL.replace(" --now", ""))
        if host == HOSTS[0]:
            rack.run(host, _UNPACK_DATA, data)
        rack.run(host, "sudo systemctl start --no-block opensearch")

    with run_test_hosts(full=False) as rack, pytest.MonkeyPatch.context() as environment:
        environment.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))
        books = BooksCluster(rack, directory, hosts=hosts)
        books.boot(saved=False)
        provision_cluster(books, install)
        certificate = directory / "admin.pem"
        certificate.write_text("".join((books.ca.parent / name).read_text() for name in ("admin.pem", "admin.key")))
        tls = make_client_ssl_context(books.ca)
        tls.load_cert_chain(certificate)
        with httpx.Client(base_url=books.url, verify=tls, timeout=150) as root:
            old.add_analyst(root)
            root.delete(f"{old.SECURITY_API}/internalusers/{_DEFAULT_USER[0]}").raise_for_status()
            root.put("/_snapshot/own", json={"type": "fs", "settings": {"location": BACKUPS}}).raise_for_status()
            root.put("/_snapshot/own/old?wait_for_completion", json={"indices": ",".join(INDICES)}).raise_for_status()
            expected = {index: old.read_index(root, index) for index in INDICES}
            site = SystemIndexSite(books, PausingServer(directory / "home"), root, expected)
            site.adopt()
            yield site
