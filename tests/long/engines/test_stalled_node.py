"""A sweep that stalls one node at each changing request of a command. Every command must still succeed.

The `504` cases add a proxy that gives up on the request, while the cluster continues with it.
"""

import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.engine.stalled_cluster import (
    ALIAS,
    DATA_STREAM,
    ELASTICSEARCH,
    INDEX,
    OPENSEARCH,
    REINDEX,
    STALL_SCALE,
    SYSTEM_INDEX,
    StalledCluster,
    create_old_snapshot,
    is_swap,
    run_stalled_cluster,
)
from tests.support.engine.stalling_relay import StallPlan

pytestmark = pytest.mark.timeout(1200)

STALLS = StallPlan(lambda request: (25 if is_swap(request) else 12) * STALL_SCALE)
PROXY_TIMEOUTS = StallPlan(lambda _request: 6 * STALL_SCALE, proxy_timeout_s=2)
with_each_plan = pytest.mark.parametrize("plan", [STALLS, PROXY_TIMEOUTS], ids=["stall", "504"])


@pytest.fixture(scope="module")
def old_snapshot() -> Iterator[Path]:
    with create_old_snapshot(OPENSEARCH) as directory:
        yield directory


@pytest.fixture
def cluster(old_snapshot: Path) -> Iterator[StalledCluster]:
    with run_stalled_cluster(OPENSEARCH, old_snapshot) as started:
        yield started


@with_each_plan
@pytest.mark.parametrize("blocked", [False, True], ids=["writable", "blocked"])
def test_index_rebuild_succeeds(cluster: StalledCluster, plan: StallPlan, *, blocked: bool) -> None:
    cluster.restore_old(INDEX, blocked=blocked)
    cluster.run_with_stalls(plan, REINDEX)
    cluster.assert_rebuilt(INDEX, blocked=blocked)
    cluster.assert_delayed(is_swap)


@pytest.mark.parametrize(
    ("number", "blocked"), [(signal.SIGINT, False), (signal.SIGKILL, True)], ids=["ctrl-c", "kill"]
)
def test_interrupted_swap_recovers(cluster: StalledCluster, number: signal.Signals, *, blocked: bool) -> None:
    """`real/test_stalled_swap.py` has the other two combinations."""
    cluster.assert_interrupted_swap_recovers(number, blocked=blocked)


def test_data_stream_rebuild_succeeds() -> None:
    with create_old_snapshot(ELASTICSEARCH) as snapshot, run_stalled_cluster(ELASTICSEARCH, snapshot) as cluster:
        cluster.restore_old(DATA_STREAM)
        cluster.run_with_stalls(STALLS, ("reindex", "shop", "--for", "elasticsearch:9.2.4", "--yes"), name=DATA_STREAM)
        cluster.assert_rebuilt(DATA_STREAM)
        (stream,) = cluster.request("GET", f"/_data_stream/{DATA_STREAM}")["data_streams"]
        assert len(stream["indices"]) == 2, "the copy, and the write index from exactly one rollover"
        cluster.assert_delayed(is_swap)
        cluster.assert_delayed(lambda request: "/_rollover" in request.path)


def test_system_index_rebuild_succeeds(cluster: StalledCluster) -> None:
    cluster.restore_old(SYSTEM_INDEX)
    cluster.run("snapshot", "create", "shop")
    cluster.run_with_stalls(STALLS, (*REINDEX, "--system-indices"), name=SYSTEM_INDEX)
    cluster.assert_rebuilt(SYSTEM_INDEX, snapshots=1)
    cluster.assert_delayed(lambda request: request.path == "/_aliases")  # it deletes the index and its token


@with_each_plan
def test_snapshot_is_taken_once(cluster: StalledCluster, plan: StallPlan) -> None:
    cluster.create_index(INDEX)
    cluster.run_with_stalls(plan, ("snapshot", "create", "shop"))
    cluster.assert_clean({INDEX}, {ALIAS}, snapshots=1)
    (snapshot,) = cluster.request("GET", "/_snapshot/backups/_all")["snapshots"]
    assert snapshot["indices"] == [INDEX]
    cluster.assert_delayed(lambda request: request.path == f"/_snapshot/backups/{snapshot['snapshot']}")


@with_each_plan
def test_restore_replaces_index(cluster: StalledCluster, plan: StallPlan) -> None:
    cluster.create_index(INDEX)
    cluster.run("snapshot", "create", "shop", "--name", "saved")
    cluster.request("DELETE", f"/{INDEX}/_doc/0")
    cluster.run_with_stalls(plan, ("snapshot", "restore", "shop", "saved", "--indices", INDEX, "--replace", "--yes"))
    cluster.assert_clean({INDEX}, {ALIAS}, snapshots=2)  # the second is the safety snapshot
    cluster.assert_delayed(lambda request: request.path.endswith("/_restore"))


def test_rolling_restart_succeeds(old_snapshot: Path, tmp_path: Path) -> None:
    with run_stalled_cluster(OPENSEARCH, old_snapshot, data_nodes=3) as cluster:
        cluster.create_index(INDEX, replicas=1)
        cluster.wait_until_settled()
        restarted = cluster.nodes[:-1]  # the last node must keep running, so that it can stall
        processes = {node.process for node in restarted}
        script = tmp_path / "host-command"
        script.write_text(
            f"#!/bin/sh\nPYTHONPATH={Path(__file__).parents[3]} exec {sys.executable} -m tests.support.engine.secured "
            f'"$SHARDLIFT_ACTION" {restarted[0].home.parent}/"$SHARDLIFT_NODE" no-engine\n'
        )
        script.chmod(0o755)
        selection = (f"--node={node.name}" for node in restarted)
        cluster.run_with_stalls(STALLS, ("restart", "shop", *selection, "--host-command", str(script), "--watch"))
        assert not processes & {node.process for node in restarted}
        cluster.assert_clean({INDEX}, {ALIAS})
        cluster.assert_delayed(lambda request: request.path == "/_cluster/settings")
