"""One Elasticsearch 7.17.11 node from the deb package, without security.

This release accepts the index setting `index.mapper.dynamic`, and then never starts again (Elasticsearch issue 96075).
The host's repositories also offer 7.17.29 and 8.19.0.
"""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import httpx
import pytest

from tests.support import conda
from tests.support.engine.secured import fetch_maven_artifact
from tests.support.engine.server import KillableServer
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import build_dir_once
from tests.support.real_hosts.books import JVM_OPTIONS, BooksCluster
from tests.support.real_hosts.default_operator import edit_settings
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.rack import Rack, get_host_address

HOST, VERSION = "h1", "7.17.11"
JAVA_11 = "/srv/share/java-11/lib/jvm"
_URL = f"http://{get_host_address(HOST)}:9200"
_REPOSITORY = f"repo-elastic-{VERSION.replace('.', '-')}"
_INSTALL = f"""
set -e
printf 'deb [trusted=yes] file:/srv/share/%s ./\\n' {_REPOSITORY} repo-elastic-7 repo-elastic-default |
    sudo tee /etc/apt/sources.list.d/local.list
sudo apt-get -qq update
sudo apt-get -qqy install elasticsearch={VERSION} </dev/null
sudo tee /etc/elasticsearch/jvm.options.d/heap.options
"""
_SETTINGS = ("http.host: 0.0.0.0", "discovery.type: single-node", "xpack.security.enabled: false")


def build_early_elasticsearch_7_packages() -> None:
    """Build the apt repository, and fetch Java 11. Call this before joining the hosts' network."""
    share = packages.get_share_dir()
    build = partial(packages._build_apt_repository, references=[f"elasticsearch:{VERSION}"], fill=_unpack)
    build_dir_once(share / _REPOSITORY, build)
    build_dir_once(share / "java-11", partial(conda.install_package, "openjdk=11", dependencies=False))


def _unpack(_reference: str, root: Path) -> Path:
    """Unpack the minimal distribution, which is not in the image catalog."""
    archive = fetch_maven_artifact("org.elasticsearch.distribution.integ-test-zip", "elasticsearch", VERSION, "zip")
    shutil.unpack_archive(archive, root)
    home = root / f"elasticsearch-{VERSION}"
    for program in (home / "bin").iterdir():
        program.chmod(0o755)
    return home


@contextmanager
def adopt_early_node(
    rack: Rack, home: Path, monkeypatch: pytest.MonkeyPatch, prepare: str = ""
) -> Iterator[CliOperator]:
    """Install the node, start a server, and adopt the node over SSH. `prepare` runs before the node's first start."""
    books = BooksCluster(rack, home, "elasticsearch", VERSION, _URL, (HOST,))
    books.boot(saved=False)
    rack.run(HOST, _INSTALL, JVM_OPTIONS.encode())
    edit_settings(rack, HOST, *_SETTINGS)
    rack.run(HOST, f"set -e\n{prepare}\nsudo systemctl daemon-reload\nsudo systemctl enable -q --now elasticsearch")
    send_request("GET", "/_cluster/health?wait_for_status=green")
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
    server, operator = KillableServer(home), CliOperator(books, home)
    server.start()
    try:
        operator.run("cluster", "adopt", "books", _URL, "--ssh", "ops@")
        yield operator
    finally:
        server.kill()


def send_request(method: str, path: str, body: object = None) -> httpx.Response:
    return httpx.request(method, _URL + path, json=body, timeout=150).raise_for_status()


def fetch_version() -> str:
    return send_request("GET", "/_cat/nodes?h=version").text.strip()
