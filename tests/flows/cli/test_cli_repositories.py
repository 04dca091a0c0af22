"""The commands find the right repository of an adopted cluster, and read little of a large one."""

import pytest

from tests.support.clusters.adopted_nodes import start
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.clusters.rolling_server import serve_rolling_cluster
from tests.support.clusters.rolling_state import RollingState

__all__ = ["start"]

pytestmark = pytest.mark.slow


def make_entry(name: str, cluster_uuid: str = "") -> dict:
    times = dict.fromkeys(("start_time_in_millis", "end_time_in_millis"), 1_798_000_000_000)
    metadata = {"shardlift_cluster_uuid": cluster_uuid} if cluster_uuid else {}
    return {"snapshot": name, "uuid": name, "state": "SUCCESS", "indices": ["books"], "metadata": metadata, **times}


@pytest.fixture
def nodes(shardlift, start):
    cluster = start()
    assert shardlift("cluster", "adopt", "prod", cluster.url)[0] == 0
    return cluster


def test_repository_of_another_cluster_is_neither_written_to_nor_deleted_from(shardlift, nodes, wording) -> None:
    nodes.repositories = {"production": [make_entry("theirs", "another-cluster")]}
    code, _, err = shardlift("snapshot", "create", "prod")
    assert (code, err) == (3, wording)
    assert shardlift("snapshot", "delete", "prod", "theirs")[0] == 3
    assert len(nodes.repositories["production"]) == 1


def test_snapshots_of_all_repositories_are_listed(shardlift, nodes) -> None:
    nodes.repositories = {"daily": [make_entry("monday")], "hourly": [make_entry("noon")]}
    listed = shardlift("snapshot", "list", "prod", "--json")[1]["snapshots"]
    assert {(entry["repository"], entry["name"]) for entry in listed} == {("daily", "monday"), ("hourly", "noon")}


def test_chosen_repository_is_named_and_stored(shardlift, nodes) -> None:
    nodes.repositories = {"daily": [], "hourly": []}
    assert "--repository NAME" in shardlift("snapshot", "create", "prod", "--name", "refused")[2]
    code, out, err = shardlift("snapshot", "create", "prod", "--name", "first", "--repository", "hourly")
    assert (code, "repository hourly" in out) == (0, True), err
    assert shardlift("snapshot", "create", "prod", "--name", "second", "--json")[1]["repository"] == "hourly"


def test_check_stores_no_repository(shardlift) -> None:
    members = [RestNode(f"data-{at}") for at in range(3)]
    cluster = RestCluster(members, repositories=("daily", "hourly"), http_address="127.0.0.1:9")
    with serve_cluster(cluster) as url:
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        check = ("check", "prod", "--to", "3.4.0", "--json")
        assert [shardlift(*check, *options)[0] for options in (("--repository", "daily"), ())] == [0, 3]


def test_check_by_url_shows_the_plan_if_only_a_repository_is_missing(shardlift) -> None:
    with serve_cluster(RestCluster([RestNode(f"data-{at}") for at in range(3)], repositories=())) as url:
        code, out, _ = shardlift("check", url, "--to", "3.4.0")
    assert code == 3
    assert all(part in out for part in ("PUT _snapshot/shardlift ", "--no-snapshot", "Plan: 3 nodes"))


@pytest.mark.long
@pytest.mark.parametrize("is_elasticsearch", [False, True], ids=["opensearch", "elasticsearch"])
def test_each_snapshot_of_a_large_repository_costs_an_upgrade_only_its_name(shardlift, is_elasticsearch) -> None:
    def count_snapshot_bytes(name: str, snapshots: int) -> int:
        state = RollingState(3, 400, shards_per_index=1, dedicated_masters=False, is_elasticsearch=is_elasticsearch)
        with serve_rolling_cluster(state) as fake:
            fake.repository.add_policy_snapshots(snapshots)
            assert shardlift("cluster", "adopt", name, fake.url)[0] == 0
            options = ("--to", "9.5.3" if is_elasticsearch else "3.4.0", "--host-command", fake.host_command)
            code, _, err = shardlift("upgrade", name, *options, "--no-canary", "--yes", "--watch")
            assert code == 0, err
            assert shardlift("cluster", "forget", name)[0] == 0
            return sum(request.response_bytes for request in fake.requests if request.path.startswith("/_snapshot"))

    per_snapshot = (count_snapshot_bytes("large", 1100) - count_snapshot_bytes("small", 100)) / 1000
    assert per_snapshot < 2000, "a single listing with a snapshot's 200 index names has more bytes than that"


def test_restore_refuses_an_ambiguous_name_and_prints_the_listed_ids(shardlift, nodes) -> None:
    nodes.repositories = {"staging": [make_entry("daily")], "production": [make_entry("daily") | {"uuid": "other"}]}
    nodes.read_only_repositories = {"production"}
    code, _, err = shardlift("snapshot", "restore", "prod", "daily")
    listed = shardlift("snapshot", "list", "prod", "--json")[1]["snapshots"]
    assert code == 3
    assert [f"{entry['snapshot_id']} is in repository {entry['repository']}" in err for entry in listed] == [True, True]


def test_restore_stores_no_repository(shardlift, nodes) -> None:
    nodes.repositories = {"staging": [], "production": [make_entry("daily")]}
    shardlift("snapshot", "restore", "prod", "daily", "--repository", "production")
    assert "--repository NAME" in shardlift("snapshot", "create", "prod")[2]
