"""What the commands say about rejected credentials, a dead canary, archived settings and a killed node."""

import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from shardlift.cli.commands import snapshots
from shardlift.errors import ShardliftError
from shardlift.simulator.driver import SimDriver
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.clusters.rolling_server import serve_rolling_cluster
from tests.support.clusters.rolling_state import RollingState

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(shardlift, monkeypatch):
    served = RestCluster([RestNode(f"data-{at}") for at in range(3)])
    with serve_cluster(served) as url:
        served.http_address = url.removeprefix("http://")
        monkeypatch.setenv("SHARDLIFT_CLUSTER_TOKEN", "old")
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        yield served


@pytest.mark.parametrize(
    ("field", "value", "problem", "remedy"),
    [
        ("revoked", ("Bearer old",), "credentials", "cluster adopt prod"),
        ("refused", ("/_cluster/health",), "privileges", "cluster role"),
    ],
)
def test_status_and_check_name_access_problem(shardlift, cluster, *, field, value, problem, remedy):
    setattr(cluster, field, value)
    for command, code in (("status", 0), ("check", 3)):
        exit_code, document, _ = shardlift(command, "prod", "--json")
        assert (exit_code, document["connection_problem"]) == (code, problem)
        printed = "".join(shardlift(command, "prod")[1:])
        assert (remedy in printed, "diagnose" in printed) == (True, False)


def test_check_of_slow_master_names_the_timeout_setting(shardlift, monkeypatch):
    with serve_rolling_cluster(RollingState(), read_delay_s=5) as fake:
        assert shardlift("cluster", "adopt", "prod", fake.url)[0] == 0
        monkeypatch.setenv("SHARDLIFT_ENGINE_TIMEOUT_S", "2")
        code, error, _ = shardlift("check", "prod", "--json")
    assert (code, "SHARDLIFT_ENGINE_TIMEOUT_S" in error["remedy"]) == (3, True)


def test_adoption_during_task_replaces_only_valid_credentials_of_same_cluster(shardlift, cluster, monkeypatch):
    url = f"http://{cluster.http_address}"
    assert shardlift("restart", "prod", "--by-hand", submit_only=True)[0] == 0
    assert shardlift("cluster", "adopt", "prod", url)[0] == 5
    cluster.revoked = "Bearer old", "Bearer wrong"
    monkeypatch.setenv("SHARDLIFT_CLUSTER_TOKEN", "wrong")
    assert shardlift("cluster", "adopt", "prod", url)[0] == 1
    monkeypatch.setenv("SHARDLIFT_CLUSTER_TOKEN", "new")
    other = RestCluster(cluster.members, uuid="another", http_address=cluster.http_address)
    with serve_cluster(other) as other_url:
        assert shardlift("cluster", "adopt", "prod", other_url)[0] == 2
    assert shardlift("status", "prod", "--json")[1]["connection_problem"] == "credentials"
    code, adopted, _ = shardlift("cluster", "adopt", "prod", url, "--json")
    assert (code, adopted["credentials_only"], len(adopted["cluster"]["nodes"])) == (0, True, 3)
    assert shardlift("status", "prod", "--json")[1]["connection_problem"] is None


def test_adoption_during_task_sends_stored_credentials_only_to_stored_addresses(shardlift, cluster, monkeypatch):
    assert shardlift("restart", "prod", "--by-hand", submit_only=True)[0] == 0
    monkeypatch.delenv("SHARDLIFT_CLUSTER_TOKEN")
    other = RestCluster(cluster.members, uuid="another", http_address=cluster.http_address)
    with serve_cluster(other) as other_url:
        assert shardlift("cluster", "adopt", "prod", other_url, "--insecure")[0] == 2
    assert other.authorizations == {None}


def test_status_and_check_mention_archived_settings(shardlift):
    archived = "archived.plugins.index_state_management.template_migration.control"
    served = RestCluster([RestNode(f"data-{at}", "3.4.0") for at in range(3)], persistent={archived: "-1"})
    with serve_cluster(served) as url:
        served.http_address = url.removeprefix("http://")
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        for command in ("status", "check"):
            code, printed, _ = shardlift(command, "prod")
            assert (code, archived in printed, "PUT _cluster/settings" in printed) == (0, True, True)


def test_until_approval_fails_if_unwatched_canary_has_died(books):
    code, task, _ = books("upgrade", "books", "--to", "3.4.0", "--canary", "--watch", "--until", "approval", "--json")
    assert code == 0
    assert books("fault", "add", "books", "dies", "--node", task["current_nodes"][0])[0] == 0
    for view in (("status",), ("status", "books"), ("task", "show", "books")):
        assert "has left the cluster" in " ".join(books(*view)[1].split())
    code, task, log = books("task", "watch", "books", "--until", "approval", "--json")
    assert "task approve" not in log
    assert (code, task["status"], task["message"].endswith("has left the cluster")) == (1, "RUNNING", True)


def test_error_while_following_restore_does_not_hide_it(books, monkeypatch):
    def lose_connection(*_):
        raise ShardliftError("no node responded")

    assert books("snapshot", "create", "books", "--name", "before")[0] == 0
    monkeypatch.setattr(snapshots, "wait_for_restore", lose_connection)
    code, printed, errors = books(
        "snapshot", "restore", "books", "before", "--indices", "index-1", "--replace", "--yes"
    )
    assert (code, "no node responded" in errors) == (1, True)
    assert "shardlift snapshot restore books before-restore-" in printed


def test_killed_node_is_reported(books, monkeypatch):
    stop = SimDriver.stop

    async def kill(*args, **options):
        return replace(await stop(*args, **options), killed=True)

    monkeypatch.setattr(SimDriver, "stop", kill)
    assert "was killed after the stop timeout" in books("restart", "books", "--watch")[2]
    assert "and was killed" in " ".join(books("task", "show", "books")[1].split())


def test_error_of_command_itself_lists_its_commands(books):
    code, error, _ = books("fault", "clear", "books", "--json")
    assert (code, error["commands"]) == (2, ["shardlift fault list"])


def test_printed_command_restores_leftover_settings_without_a_server(books, fast_home):
    assert books("fault", "add", "books", "step", "--order", "3")[0] == 0
    assert books("upgrade", "books", "--to", "3.4.0", "--no-canary", "--watch")[0] == 1
    with closing(sqlite3.connect(fast_home / "shardlift.db")) as database, database:  # as if no master had responded
        database.execute("UPDATE setting_change SET restored = 0 WHERE key = 'cluster.routing.rebalance.enable'")
    step = books("status", "books", "--json")[1]["summary"]["steps"][-1]
    assert "cluster.routing.rebalance.enable" in step["text"]
    books(*step["commands"][0].split()[1:])
    assert step not in books("status", "books", "--json")[1]["summary"]["steps"]
