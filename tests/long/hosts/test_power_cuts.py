"""Tests that cut a host's power after each change of the host agent, and during each installation."""

import tempfile
from pathlib import Path

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.disk_faults import PowerCuts
from tests.support.real_hosts.disk_scenarios import (
    CANARY,
    UPGRADE,
    list_expected_points,
    open_fake_sweep,
    run_with_power_cuts,
    upgrade_and_reject,
    upgrade_and_roll_back,
)
from tests.support.real_hosts.disk_sweep import start_disk_sweep
from tests.support.real_hosts.fake_cluster import KINDS, TARGET
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN, fetch_extra_plugins
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import add_java_option, add_plugin, fetch_plugin_versions, has_custom_jvm_option

# With a committed journal, a missing flush empties a file. Without, it undoes a new name. One format covers the latter.
_FOR_EACH_CUT = pytest.mark.parametrize(
    ("kind", "commit_journal"),
    [*(pytest.param(kind, True, id=kind) for kind in KINDS), pytest.param("archive", False, id="lost-names")],
)


@_FOR_EACH_CUT
def test_upgrade_and_rollback_survive_power_cuts(kind: str, commit_journal: bool, rack: Rack, fast_home: Path) -> None:
    def scenario(cuts: PowerCuts) -> None:
        with open_fake_sweep(cuts, kind, 1, fast_home) as sweep:
            upgrade_and_roll_back(sweep)

    points = run_with_power_cuts(scenario, rack, "h1", commit_journal=commit_journal)
    assert list_expected_points(kind, "rollback") - {*points} == set()


@_FOR_EACH_CUT
def test_upgrade_and_rejection_survive_power_cuts(kind: str, commit_journal: bool, rack: Rack, fast_home: Path) -> None:
    def scenario(cuts: PowerCuts) -> None:
        with open_fake_sweep(cuts, kind, 3, fast_home) as sweep:
            upgrade_and_reject(sweep)

    points = run_with_power_cuts(scenario, rack, CANARY, commit_journal=commit_journal)
    assert list_expected_points(kind, "reject") - {*points} == set()


def test_real_engine_survives_power_cuts_while_it_is_stopped(
    rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def scenario(cuts: PowerCuts) -> None:
        books, home = open_small_cluster(rack, "opensearch", 1), Path(tempfile.mkdtemp(dir=fast_home))
        add_plugin(books, OPENSEARCH_PLUGIN)
        add_java_option(books)
        books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
        books.request("PUT", "/books/_doc/1", {"title": "Emma"}).raise_for_status()

        def assert_serving(version: str) -> None:
            sweep.end_operation()
            assert fetch_plugin_versions(books, OPENSEARCH_PLUGIN) == [f"{version}.0"]
            assert has_custom_jvm_option(books)
            assert books.request("GET", "/books/_source/1").json() == {"title": "Emma"}

        with start_operator_session(books, home, monkeypatch) as operator, start_disk_sweep(operator, cuts) as sweep:
            run_cli_command(home, "image", "add", str(fetch_extra_plugins() / f"{OPENSEARCH_PLUGIN}-{TARGET}.0.zip"))
            sweep.run("upgrade", *UPGRADE, "--downtime", "--no-rehearse")
            assert_serving(TARGET)
            sweep.run("rollback", "task", "rollback", "books", "--yes", "--no-rehearse")
            assert_serving(VERSION)

    upgrade = ("stop", "keep:data", f"install:{TARGET}/programs", f"install:{TARGET}", "write:jvm.options")
    points = [f"upgrade {point}" for point in upgrade] + ["rollback return/programs", "rollback return"]
    assert {*run_with_power_cuts(scenario, rack, "h1", points, commit_journal=True)} == {*points}
