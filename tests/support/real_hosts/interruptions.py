"""A scenario that interrupts an upgrade of real hosts while no server is running."""

from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.interrupted_command import run_and_interrupt
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials, fetch_node_versions


def interrupt_and_finish(
    books: BooksCluster, target: str, home: Path, monkeypatch: pytest.MonkeyPatch, *, sigterm: SubStep, timeout: SubStep
) -> None:
    """Interrupt an upgrade with SIGTERM on the first node and a timeout on the second, then rerun it to completion."""
    export_credentials(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    adopt_over_ssh(books, home)
    upgrade = (
        "upgrade",
        "books",
        "--to",
        target,
        "--no-canary",
        "--no-rehearse",
        "--no-snapshot",
        "--watch",
        "--timeout",
        "1h",
    )

    code, first = run_and_interrupt(home, "sigterm", sigterm, *upgrade)
    assert (code, list_down_hosts(books), len(fetch_node_versions(books))) == (143, [], len(books.hosts))
    code, second = run_and_interrupt(home, "timeout", timeout, *upgrade, "--if-needed", but=first)
    assert (code, list_down_hosts(books), len(fetch_node_versions(books))) == (6, [], len(books.hosts))
    assert ({first, second} < set(books.hosts), books.version in fetch_node_versions(books)) == (True, True)

    operator = CliOperator(books, home)
    assert "No process is running the upgrade" in operator.run("status", "books")
    operator.run(*upgrade, "--if-needed")
    assert fetch_node_versions(books) == [target] * len(books.hosts)
    assert not any(books.request("GET", "/_cluster/settings").json().values())
    assert '"changed": false' in operator.run(*upgrade, "--if-needed", "--json")


def list_down_hosts(books: BooksCluster) -> list[str]:
    states = {name: books.rack.run(name, f"systemctl is-active {books.engine} || true") for name in books.hosts}
    return [name for name, state in states.items() if state.strip() != "active"]
