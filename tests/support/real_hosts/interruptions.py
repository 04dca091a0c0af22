"""A scenario that interrupts an upgrade of real hosts while no server is running."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.real_hosts.books import Books
from tests.support.real_hosts.interrupted_command import run_interrupted
from tests.support.real_hosts.operators import Operator
from tests.support.real_hosts.upgrades import adopt, log_in, versions_of


def interrupt_and_finish(
    books: Books, target: str, home: Path, monkeypatch: pytest.MonkeyPatch, *, sigterm: SubStep, timeout: SubStep
) -> None:
    """Interrupt an upgrade with SIGTERM on the first node and a timeout on the second, then rerun it to completion."""
    log_in(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
    books.call("PUT", "/books", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    adopt(books, home)
    upgrade = ("upgrade", "books", "--to", target, "--no-canary", "--no-rehearse", "--watch", "--timeout", "1h")

    code, first = run_interrupted(home, "sigterm", sigterm, *upgrade)
    assert (code, list_down_hosts(books), len(versions_of(books))) == (143, [], len(books.hosts))
    code, second = run_interrupted(home, "timeout", timeout, *upgrade, "--if-needed", but=first)
    assert (code, list_down_hosts(books), len(versions_of(books))) == (6, [], len(books.hosts))
    assert ({first, second} < set(books.hosts), books.version in versions_of(books)) == (True, True)

    operator = Operator(books, home)
    assert "No process is running the upgrade" in operator.run("status", "books")
    operator.run(*upgrade, "--if-needed")
    assert versions_of(books) == [target] * len(books.hosts)
    assert not any(books.call("GET", "/_cluster/settings").json().values())
    assert '"changed": false' in operator.run(*upgrade, "--if-needed", "--json")


def list_down_hosts(books: Books) -> list[str]:
    states = {name: books.rack.run(name, f"systemctl is-active {books.engine} || true") for name in books.hosts}
    return [name for name, state in states.items() if state.strip() != "active"]
