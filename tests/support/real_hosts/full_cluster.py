"""The `books` cluster from full distribution packages, with the sample application and simulated ISM activity."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import httpx

from tests.support.engine import full_distribution
from tests.support.engine.application import Application
from tests.support.engine.full_distribution import OPENSEARCH_2, OPENSEARCH_3
from tests.support.engine.restoring import ACCOUNT, paste_roles
from tests.support.quick_start import command
from tests.support.real_hosts import books as minimal
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import complete, digest_of
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.rack import BACKUPS, Rack

VERSION, TARGET = (reference.partition(":")[2] for reference in (OPENSEARCH_2, OPENSEARCH_3))
DROPPED = "knn.plugin.enabled"  # OpenSearch 3 archives it, like the setting that ISM stores
_REPOSITORY = f"repo-full-{digest_of(Path(full_distribution.__file__))}"


def full_debs() -> Path:
    """Return the apt repository of full distributions. Call this before joining the hosts' network."""
    build = partial(packages._make_debs, references=(OPENSEARCH_2, OPENSEARCH_3), fill=full_distribution.unpack)
    return complete(packages.share() / _REPOSITORY, build)


def create_full_cluster(rack: Rack, folder: Path, count: int, prepare: str = "") -> Books:
    """Create the cluster on new hosts. `prepare` is a script that runs before apt."""
    folder.mkdir(exist_ok=True)
    books = Books(rack, folder, version=VERSION, hosts=HOSTS[:count])
    books.boot(saved=False)
    source = f"echo 'deb [trusted=yes] file:/srv/share/{_REPOSITORY} ./' | sudo tee /etc/apt/sources.list.d/local.list"
    script = f"set -e\n{prepare}\n{source}\n{minimal.INSTALL.replace(minimal.VERSION, VERSION)}"
    minimal.create(books, partial(minimal.install, more={**books.discovery, "path.repo": [BACKUPS]}, script=script))
    return books


def application_of(books: Books) -> Application:
    """Return the sample application. Like a client library, it tries the next node if one is unavailable."""

    def send(method: str, path: str, body: object, login: tuple[str, str]) -> httpx.Response:
        for host in books.hosts[:-1]:
            with suppress(httpx.TransportError):
                if (response := books.call(method, path, body, login, host)).status_code < 500:
                    return response
        return books.call(method, path, body, login, books.hosts[-1])

    return Application(send)


def register_repository(books: Books, name: str, *, readonly: bool = False) -> None:
    settings = {"location": f"{BACKUPS}/{name}", "readonly": readonly}
    books.call("PUT", "/_snapshot/shardlift", {"type": "fs", "settings": settings}).raise_for_status()


def grant_printed_roles(books: Books, home: Path, user: str, *options: str) -> None:
    """Give the user exactly the roles that `cluster role --upgrade` prints with these options."""
    paste_roles(command(home, "cluster", "role", "opensearch", "--upgrade", *options), books.call)
    users = "/_plugins/_security/api/internalusers"
    roles = books.call("GET", f"{users}/{ACCOUNT[0]}").json()[ACCOUNT[0]]["opendistro_security_roles"]
    change = [{"op": "replace", "path": "/opendistro_security_roles", "value": roles}]
    books.call("PATCH", f"{users}/{user}", change).raise_for_status()


@contextmanager
def repeating(action: Callable[[], None], pause_s: float) -> Iterator[list[None]]:
    """Run the action repeatedly in a thread, and yield a list that grows by one entry per run.

    The action's first exception is raised when the context exits.
    """
    over, runs = threading.Event(), []

    def repeat() -> None:
        while not over.wait(pause_s):
            runs.append(action())

    with ThreadPoolExecutor(1) as threads:
        running = threads.submit(repeat)
        try:
            yield runs
        finally:
            over.set()
        running.result()


def store_dropped_setting(books: Books) -> None:
    """Store a setting that OpenSearch 3 removed, as ISM does on an elected 2.19 master when its setting is absent.

    Errors are ignored.
    """
    for host in books.hosts:
        with suppress(httpx.TransportError):
            if f"* {VERSION}" in books.call("GET", "/_cat/nodes?h=master,version", host=host).text:
                books.call("PUT", "/_cluster/settings", {"persistent": {DROPPED: True}}, host=host)
            return
