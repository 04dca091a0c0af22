"""The expected state of the hosts after any kind of recovery."""

import asyncio

from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.cluttered_hosts import CONFIG, DATA, RENEW, RENEWED
from tests.support.real_hosts.file_system import Files, list_differences, record_files
from tests.support.real_hosts.upgrades import REPLACED, fetch_node_versions, wait_for_host_cleanup

# The allowed differences, besides logs and package manager state. Each test checks the node's data separately.
_ALLOWED = (f"{DATA}/nodes/0/*", f"{REPLACED}*")
_NEW_OPTION = "-Dneeds.version=3"


def record_host_files(books: BooksCluster) -> dict[str, Files]:
    return {host: record_files(books.rack, host) for host in books.hosts}


def edit_config_after_upgrade(books: BooksCluster, host: str) -> None:
    """Make configuration changes that a later recovery has to handle.

    The renewed certificate and word lists must be preserved, and the new JVM option must be set aside.
    """
    books.rack.run(host, f"sudo {RENEW} && echo {_NEW_OPTION} | sudo tee -a {CONFIG}/jvm.options")


def assert_recovered(books: BooksCluster, before: dict[str, Files], recovered: str, *allowed: str) -> None:
    """Assert that the old version is serving and that the hosts are unchanged.

    The only exception is the renewed files on the recovered host.
    """
    assert fetch_node_versions(books) == [VERSION] * len(books.hosts)
    assert books.request("GET", "/_cluster/health").json()["status"] == "green"
    assert not any(books.request("GET", "/_cluster/settings").json().values())
    asyncio.run(wait_for_host_cleanup(books.rack, books.hosts, recovered=True))
    for host, after in record_host_files(books).items():
        old = before[host]
        if host == recovered:
            renewed = {path.replace(RENEWED, CONFIG): facts for path, facts in old.items() if path.startswith(RENEWED)}
            differences = list_differences(old | renewed, after, (*_ALLOWED, *allowed))
        else:
            differences = list_differences(old, after, _ALLOWED)
        assert not differences, "\n".join((host, *differences))
