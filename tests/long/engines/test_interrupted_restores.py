"""Tests of a killed `snapshot restore --replace` on a secured node, with the roles that `cluster role` prints."""

import secrets
import shlex
import tempfile
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.support.api.running_server import poll_until
from tests.support.cli_process import start_cli_process
from tests.support.engine.restore_cluster import RestoreTestCluster, open_restore_cluster
from tests.support.killed_commands import run_until_killed

pytestmark = pytest.mark.timeout(1500)

_REPLACE = ("snapshot", "restore", "shop", "saved", "--indices", "books,films", "--replace", "--yes")
_SHORT_LEASE = {"SHARDLIFT_CLUSTER_LEASE_S": "2", "SHARDLIFT_CLUSTER_LEASE_RENEW_S": "0.5"}
_PIPELINE = "_ingest/pipeline/stamp"


@pytest.fixture
def site(request: pytest.FixtureRequest, shardlift, monkeypatch: pytest.MonkeyPatch) -> Iterator[RestoreTestCluster]:
    """Yield a node with the snapshot "saved", in which each index has three documents. `books` needs a pipeline."""
    for name, value in _SHORT_LEASE.items():
        monkeypatch.setenv(name, value)
    with tempfile.TemporaryDirectory(prefix="shardlift-backups-") as directory:
        Path(directory).chmod(0o777)
        with open_restore_cluster(request.param, "shop", Path(directory), (shardlift, monkeypatch)) as site:
            send = site.app.request_as_admin
            send(f"PUT {_PIPELINE}", {"processors": []})
            for index, own in (("books", {"default_pipeline": "stamp"}), ("films", {})):
                send(f"PUT {index}", {"settings": {"number_of_replicas": 0} | own, "mappings": {"enabled": False}})
                for at in range(3):
                    send(f"PUT {index}/_doc/{at}?refresh", {"noise": secrets.token_urlsafe(24_000)})
            site.run("snapshot", "create", "shop", "--name", "saved")
            yield site


def read(site: RestoreTestCluster, path: str):
    return site.cluster.request("GET", f"/{path}").json()


def list_closed(site: RestoreTestCluster) -> list[str]:
    indices = read(site, "_cluster/state/metadata?filter_path=metadata.indices.*.state")["metadata"]["indices"]
    return sorted(name for name, index in indices.items() if index["state"] == "close")


def wait_for_primaries(site: RestoreTestCluster) -> None:
    assert not read(site, "_cluster/health/books?wait_for_status=green&timeout=60s")["timed_out"]
    assert not read(site, "_cluster/health?wait_for_no_initializing_shards=true&timeout=60s")["timed_out"]


def read_status(site: RestoreTestCluster) -> dict:
    return site.run("status", "shop", "--json")["summary"]


def run_printed_command(site: RestoreTestCluster, status: dict) -> str:
    return site.run(*shlex.split(status["steps"][0]["command"])[1:])


@pytest.mark.parametrize("site", ["opensearch:2.19.4"], indirect=True)
def test_restore_is_killed_after_each_request(site: RestoreTestCluster) -> None:
    """The kills start with the safety snapshot, because the earlier requests change no index."""
    outcomes = set()
    for later in count():
        site.app.request_as_admin("PUT books/_doc/late?refresh&pipeline=_none", {})
        site.cluster.request("DELETE", f"/{_PIPELINE}")
        if not run_until_killed(_REPLACE, {}, "/before-restore-", later):
            break
        status, closed = read_status(site), list_closed(site)
        assert [name for name in ("books", "films") if name in status["sentence"]] == closed
        assert status["state"] == "needs_operator" or not closed
        if status["state"] == "needs_operator":
            assert "unanswered" not in run_printed_command(site, status)
        wait_for_primaries(site)
        is_restored = read(site, "books/_count")["count"] == 3
        assert list_closed(site) == []
        assert "stamp" in read(site, _PIPELINE) or not is_restored
        assert read_status(site)["state"] in {"ok", "upgradable"}
        outcomes.add((bool(closed), is_restored))
        poll_until(lambda: read(site, "_snapshot/_status")["snapshots"], lambda running: not running)
    assert outcomes == {(False, False), (True, False), (False, True)}


@pytest.mark.parametrize("site", ["opensearch:2.19.4", "elasticsearch:8.19.21"], indirect=True)
def test_server_completes_restores_and_respects_what_an_operator_has_done(site: RestoreTestCluster) -> None:
    send = site.app.request_as_admin

    def let_server_complete() -> None:
        with start_cli_process("serve", "--port", "0"):
            poll_until(lambda: read_status(site), lambda status: status["state"] in {"ok", "upgradable"})

    assert run_until_killed(_REPLACE, {}, "/_close")
    send("DELETE films")
    send("PUT films", {"settings": {"number_of_replicas": 0}})
    send("POST films/_close")
    let_server_complete()
    assert list_closed(site) == ["films"], "the operator has recreated and closed it"

    send("POST films/_open")
    send("PUT books/_settings", {"default_pipeline": None})
    send(f"DELETE {_PIPELINE}")
    assert run_until_killed(_REPLACE, {}, "/_restore")
    wait_for_primaries(site)
    send("POST films/_close")
    let_server_complete()
    assert list_closed(site) == ["films"], "the operator has closed it after its restore"
    assert "stamp" in read(site, _PIPELINE)


@pytest.mark.parametrize("site", ["opensearch:2.19.4"], indirect=True)
def test_running_restore_shows_its_progress_and_hides_no_outage(site: RestoreTestCluster) -> None:
    send = site.app.request_as_admin
    settings = read(site, "_snapshot/backups")["backups"]["settings"] | {"max_restore_bytes_per_sec": "1kb"}
    send("PUT _snapshot/backups", {"type": "fs", "settings": settings})
    send("DELETE books,films")  # an overwritten index would keep its files
    site.run(*_REPLACE, "--no-wait")
    status = read_status(site)
    assert (status["state"], status["sentence"]) == ("running", "shop is restoring 2 indices from the snapshot saved")
    assert "0 of 2 shards" in status["detail"]
    assert read(site, "_cluster/health")["status"] == "yellow"

    send("PUT nowhere?wait_for_active_shards=0", {"settings": {"routing.allocation.require._name": "gone"}})
    status = read_status(site)
    assert (status["state"], status["sentence"]) == ("trouble", "shop is red: 1 shard has no started copy")
    assert "shop is restoring 2 indices from the snapshot saved" in [step["title"] for step in status["steps"]]
