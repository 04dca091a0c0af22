"""An operator of a default Elasticsearch cluster, who uses only what Shardlift and its manual print."""

import base64
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.restore_cluster import ACCOUNT, apply_printed_roles
from tests.support.engine.server import KillableServer
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.manual_samples import DOCS
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.default_elasticsearch import SETTINGS
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.rack import Rack, get_host_address

_READER = ("reader", "Reading-horse-4")
_SERVICE = "elastic/fleet-server"


@contextmanager
def adopt_with_printed_account(
    books: BooksCluster, home: Path, monkeypatch: pytest.MonkeyPatch, *, api_key: bool = False
) -> Iterator[CliOperator]:
    """Create the least-privilege account, start a server, and adopt the cluster over SSH."""
    apply_printed_roles(run_cli_command(home, "cluster", "role", "elasticsearch", "--upgrade"), books.request)
    if api_key:
        export_new_api_key(books, monkeypatch)
    else:
        monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ACCOUNT[1])
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(books.rack.home / "ssh_config"))
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
    server, operator = KillableServer(home), CliOperator(books, home)
    server.start()
    try:
        user = () if api_key else ("--user", ACCOUNT[0])
        operator.run("cluster", "adopt", "books", books.url, *user, "--ca", str(books.ca), "--ssh", "ops@")
        yield operator
    finally:
        server.kill()


def export_new_api_key(books: BooksCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    ((path, body),) = re.findall(r"(?m)^POST (_security/api_key\S*)\n(.*)", (DOCS / "clusters.md").read_text())
    response = books.request("POST", f"/{path}", json.loads(body.replace("CHOOSE-ONE", ACCOUNT[1])))
    monkeypatch.setenv("SHARDLIFT_CLUSTER_API_KEY", response.raise_for_status().text)


def fetch_findings(home: Path, *command: str, code: int = 0) -> dict[str, Any]:
    """Run a check, and return the last finding of each rule."""
    report = json.loads(run_cli_command(home, *command, "--json", code=code))
    return {finding["rule"]: finding for finding in report["findings"]}


def edit_settings(rack: Rack, host: str, *lines: str, remove: str = "") -> None:
    if remove:
        rack.run(host, f"sudo sed -i '/^{remove}:/d' {SETTINGS}")
    rack.run(host, f"sudo tee -a {SETTINGS}", "".join(f"{line}\n" for line in lines).encode())


def follow_settings_remedy(rack: Rack, finding: dict[str, Any]) -> None:
    """Do literally what the remedy says: delete the settings that it names, and append the lines that it prints."""
    for host in finding["subject"].split(", "):
        for key in re.findall(r"(?:remove|replace the existing) (\w+\.[\w.]*\w)", finding["remedy"]):
            edit_settings(rack, host, remove=key)
        edit_settings(rack, host, *finding["commands"])


class NativeLogins:
    """A native user, an API key and a service token. The security index stores all three."""

    def __init__(self, books: BooksCluster) -> None:
        def create(path: str, body: object = None) -> Any:
            return books.request("PUT", f"/_security/{path}", body).raise_for_status().json()

        create(f"user/{_READER[0]}", {"password": _READER[1], "roles": ["viewer"]})
        self._books = books
        self._headers = {
            "native": f"Basic {base64.b64encode(':'.join(_READER).encode()).decode()}",
            "_es_api_key": f"ApiKey {create('api_key', {'name': 'application'})['encoded']}",
            "_service_account": f"Bearer {create(f'service/{_SERVICE}/credential/token/fleet')['token']['value']}",
        }

    def list_working_hosts(self) -> list[str]:
        """Return the hosts whose node accepts all three."""
        working = []
        with httpx.Client(verify=make_client_ssl_context(self._books.ca), timeout=30) as client:
            for host in self._books.hosts:
                url = f"https://{get_host_address(host)}:9200/_security/_authenticate"
                with suppress(httpx.TransportError):
                    users = [
                        client.get(url, headers={"Authorization": value}).json() for value in self._headers.values()
                    ]
                    if [user.get("authentication_realm", {}).get("type") for user in users] == list(self._headers):
                        working.append(host)
        return working
