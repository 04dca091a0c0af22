"""Tests that a restore tolerates a failed safety snapshot only for an unreadable shard, and reports the index."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.engine.restore_cluster import RestoreTestCluster, open_restore_cluster

pytestmark = pytest.mark.timeout(900)
_REPLACE = ("--replace", "--yes", "--json")


@pytest.fixture
def backups() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="shardlift-backups-") as directory:
        Path(directory).chmod(0o777)
        yield Path(directory)


def corrupt_file(file: Path) -> None:
    """Invert one byte in the middle of the file."""
    with file.open("r+b") as opened:
        opened.seek(file.stat().st_size // 2)
        (byte,) = opened.read(1)
        opened.seek(-1, 1)
        opened.write(bytes([byte ^ 0xFF]))


def write_document(site: RestoreTestCluster, index: str, document: str) -> None:
    site.app.request_as_admin(f"PUT {index}/_doc/{document}", {"title": document})
    site.app.request_as_admin(f"POST {index}/_flush")


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "elasticsearch:8.19.21"])
def test_corrupt_repository_is_not_mistaken_for_corrupt_shard(
    reference: str, backups: Path, shardlift, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    with open_restore_cluster(reference, "shop", backups, (shardlift, monkeypatch)) as site:
        for index in ("broken", "healthy"):
            site.app.request_as_admin(f"PUT {index}", {"settings": {"number_of_shards": 1, "number_of_replicas": 0}})
            write_document(site, index, "early")
        site.run("snapshot", "create", "shop", "--name", "saved")

        uuid = site.app.request_as_admin("GET broken/_settings")["broken"]["settings"]["index"]["uuid"]
        write_document(site, "broken", "late")
        corrupt_file(max((site.cluster.nodes[0].home / "data").glob(f"**/indices/{uuid}/0/index/*.cfs")))
        result = site.restore_snapshot("--indices", "broken", *_REPLACE)
        assert (result["status"], result["unsaved"]) == ("SUCCESS", ["broken"])

        write_document(site, "healthy", "late")
        for file in backups.glob("indices/*/0/index-*"):  # a restore does not read these files
            corrupt_file(file)
        refusal = site.restore_snapshot("--indices", "healthy", *_REPLACE, code=3)
        assert (refusal["error"], refusal["remedy"]) == ("refused", wording)
        site.app.request_as_admin("GET healthy/_doc/late")
