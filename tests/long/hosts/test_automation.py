"""Tests of upgrades that CI jobs run on real hosts, without a server."""

from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.full_cluster import grant_printed_roles, register_repository
from tests.support.real_hosts.interrupted_command import run_and_interrupt
from tests.support.real_hosts.interruptions import interrupt_and_finish, list_down_hosts
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials, fetch_node_versions
from tests.support.scripting_examples import list_jobs, run_script, write_queries

_DOCUMENTS = 20


@pytest.mark.parametrize("step", [*SubStep][::2], ids=lambda step: step.name.lower())
def test_sigterm_or_timeout_in_any_sub_step_leaves_no_node_down(
    step: SubStep, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both start the same graceful shutdown, so they take turns: the timeout interrupts the following sub-step."""
    books = create_fake_cluster(rack, tmp_path)
    interrupt_and_finish(
        books, TARGET, fast_home, monkeypatch, sigterm=step, timeout=SubStep((step + 1) % len(SubStep))
    )


def test_node_left_stopped_by_killed_cli_is_started_despite_sigterm(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The repeated shutdown starts with no recorded progress, as if the node were still running."""
    books = create_fake_cluster(rack, tmp_path)
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)
    upgrade = (
        "upgrade",
        "books",
        "--to",
        TARGET,
        "--no-canary",
        "--no-rehearse",
        "--no-snapshot",
        "--if-needed",
        "--watch",
    )
    _, node = run_and_interrupt(fast_home, "kill", SubStep.NODE_SHUTDOWN, *upgrade)
    assert list_down_hosts(books) == [node]
    status = CliOperator(books, fast_home).run("status", "books")
    assert f"No process is running the upgrade of books, and {node} is down" in status
    assert run_and_interrupt(fast_home, "sigterm", SubStep.NODE_SHUTDOWN, *upgrade) == (143, node)
    assert list_down_hosts(books) == []


@pytest.fixture
def adopted(rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> BooksCluster:
    """Real OpenSearch nodes with documents and a snapshot repository."""
    books = open_small_cluster(rack, "opensearch", 3)
    grant_printed_roles(books, fast_home, UPGRADE_ACCOUNT[0], "--compare")
    for number in range(_DOCUMENTS):
        books.request("PUT", f"/books/_doc/{number}?refresh=true", {"title": f"book {number}"}).raise_for_status()
    register_repository(books, tmp_path.name)
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)
    return books


def test_documented_ci_pipeline_upgrades_cluster(adopted: BooksCluster, fast_home: Path, tmp_path: Path) -> None:
    write_queries(tmp_path)
    for name, script in list_jobs().items():
        if name == "approve":
            assert sorted(fetch_node_versions(adopted)) == [VERSION, VERSION, TARGET]
        print(run_script(script, fast_home, tmp_path))
    assert fetch_node_versions(adopted) == [TARGET] * len(adopted.hosts)
    assert adopted.request("GET", "/books/_count").json()["count"] == _DOCUMENTS
