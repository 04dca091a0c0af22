"""The `books` cluster from full distribution packages, with the sample application and simulated ISM activity."""

import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import httpx

from tests.support.cli_process import run_cli_command
from tests.support.engine import full_distribution
from tests.support.engine.application import SampleApplication
from tests.support.engine.full_distribution import OPENSEARCH_2, OPENSEARCH_3
from tests.support.engine.restore_cluster import ACCOUNT, apply_printed_roles
from tests.support.real_hosts import books as minimal
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import build_dir_once, hash_source_files
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.rack import BACKUPS, Rack

VERSION, TARGET = (reference.partition(":")[2] for reference in (OPENSEARCH_2, OPENSEARCH_3))
DROPPED = "knn.plugin.enabled"  # OpenSearch 3 archives it, like the setting that ISM stores
_REPOSITORY = f"repo-full-{hash_source_files(Path(full_distribution.__file__))}"


def build_full_debs() -> Path:
    """Return the apt repository of full distributions. Call this before joining the hosts' network."""
    build = partial(
        packages._build_apt_repository,
        references=(OPENSEARCH_2, OPENSEARCH_3),
        fill=full_distribution.copy_full_distribution,
    )
    return build_dir_once(packages.get_share_dir() / _REPOSITORY, build)


def create_full_cluster(
    rack: Rack, directory: Path, count: int, prepare: str = "", *, settings: Mapping[str, object] | None = None
) -> BooksCluster:
    """Create the cluster on new hosts. `prepare` is a script that runs before apt."""
    directory.mkdir(exist_ok=True)
    books = BooksCluster(rack, directory, version=VERSION, hosts=HOSTS[:count])
    books.boot(saved=False)
    source = f"echo 'deb [trusted=yes] file:/srv/share/{_REPOSITORY} ./' | sudo tee /etc/apt/sources.list.d/local.list"
    script = f"set -e\n{prepare}\n{source}\n{minimal.INSTALL.replace(minimal.VERSION, VERSION)}"
    more = {**books.discovery_settings, **(settings or {})}
    minimal.provision_cluster(books, partial(minimal.install_opensearch_node, more=more, script=script))
    return books


def make_sample_application(books: BooksCluster) -> SampleApplication:
    """Return the sample application. Like a client library, it tries the next node if one is unavailable."""

    def send(method: str, path: str, body: object, login: tuple[str, str]) -> httpx.Response:
        for host in books.hosts[:-1]:
            with suppress(httpx.TransportError):
                if (response := books.request(method, path, body, login, host)).status_code < 500:
                    return response
        return books.request(method, path, body, login, books.hosts[-1])

    return SampleApplication(send)


def register_repository(books: BooksCluster, name: str, *, readonly: bool = False) -> None:
    settings = {"location": f"{BACKUPS}/{name}", "readonly": readonly}
    books.request("PUT", "/_snapshot/shardlift", {"type": "fs", "settings": settings}).raise_for_status()


def grant_printed_roles(books: BooksCluster, home: Path, user: str, *options: str) -> None:
    """Give the user exactly the roles that `cluster role --upgrade` prints with these options."""
    apply_printed_roles(run_cli_command(home, "cluster", "role", "opensearch", "--upgrade", *options), books.request)
    users = "/_plugins/_security/api/internalusers"
    roles = books.request("GET", f"{users}/{ACCOUNT[0]}").json()[ACCOUNT[0]]["opendistro_security_roles"]
    change = [{"op": "replace", "path": "/opendistro_security_roles", "value": roles}]
    books.request("PATCH", f"{users}/{user}", change).raise_for_status()


@contextmanager
def repeat_in_background(action: Callable[[], None], pause_s: float) -> Iterator[list[None]]:
    """Run the action repeatedly in a thread, and yield a list that grows by one entry per run.

    The action's first exception is raised when the context exits.
    """
    stop, runs = threading.Event(), []

    def repeat() -> None:
        while not stop.wait(pause_s):
            runs.append(action())

    with ThreadPoolExecutor(1) as threads:
        future = threads.submit(repeat)
        try:
            yield runs
        finally:
            stop.set()
        future.result()


def store_dropped_setting(books: BooksCluster) -> None:
    """Store a setting that OpenSearch 3 removed, as ISM does on an elected 2.19 master when its setting is absent.

    Errors are ignored.
    """
    for host in books.hosts:
        with suppress(httpx.TransportError):
            if f"* {VERSION}" in books.request("GET", "/_cat/nodes?h=master,version", host=host).text:
                books.request("PUT", "/_cluster/settings", {"persistent": {DROPPED: True}}, host=host)
            return
