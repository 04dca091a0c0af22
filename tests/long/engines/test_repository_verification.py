"""Test of snapshot repository verification on three real nodes that do not share the repository directory."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster
from tests.support.engine.repositories import add_private_directory

pytestmark = pytest.mark.timeout(1500)

_TO = ("--to", "opensearch:3.4.0", "--backup-check", "--no-snapshot")
_WAIT = "?wait_for_completion=true"


async def _boot_cluster(cluster: LocalEngineCluster) -> None:
    await cluster.create_nodes()
    for node in cluster.nodes:
        add_private_directory(cluster.get_config_path(node), cluster.home / f"private-{node.name}")
    await cluster.bootstrap_nodes(*cluster.nodes)


def _list_backup_severities(document: dict[str, Any]) -> list[str]:
    return sorted(finding["severity"] for finding in document["findings"] if finding["rule"] == "indices_backed_up")


def _share_directory(cluster: LocalEngineCluster, master: str) -> None:
    """Repair the repository as an operator might: mount the master's directory on the other nodes."""
    for node in cluster.nodes:
        if node.name != master:
            directory = cluster.home / f"private-{node.name}" / "backups"
            shutil.rmtree(directory)
            directory.symlink_to(cluster.home / f"private-{master}" / "backups")


async def test_snapshot_in_unshared_directories_is_not_a_backup(shardlift) -> None:
    async def run(*words: str) -> tuple[int, Any, str]:
        return await asyncio.to_thread(shardlift, *words)

    async def list_snapshots() -> dict[str, tuple[str, str]]:
        listed = (await run("snapshot", "list", "prod", "--json"))[1]["snapshots"]
        return {snapshot["name"]: (snapshot["state"], snapshot["verification"]) for snapshot in listed}

    async with (
        run_real_cluster(boot=_boot_cluster) as cluster,
        httpx.AsyncClient(base_url=cluster.nodes[0].url, timeout=120) as rest,
    ):
        await rest.put("/orders?wait_for_active_shards=all", json={"settings": {"number_of_shards": 3}})
        for number in range(30):
            (await rest.put(f"/orders/_doc/{number}", json={"number": number})).raise_for_status()
        # The registration fails its verification, but the engine keeps it, and reports successful snapshots.
        registered = await rest.put("/_snapshot/main", json={"type": "fs", "settings": {"location": "backups"}})
        assert registered.json()["error"]["type"] == "repository_verification_exception"
        assert (await rest.put(f"/_snapshot/main/nightly{_WAIT}")).json()["snapshot"]["state"] == "SUCCESS"
        assert (await run("cluster", "adopt", "prod", cluster.nodes[0].url))[0] == 0

        unverified = await run("check", "prod", *_TO, "--json")
        created = await run("snapshot", "create", "prod", "--name", "manual", "--repository", "main")
        checked = await run("check", "prod", *_TO, "--json")
        upgraded = await run("upgrade", "prod", *_TO, "--by-hand", "--json")
        assert [result[0] for result in (unverified, created, checked, upgraded)] == [0, 3, 3, 3]
        assert _list_backup_severities(unverified[1]) == []
        assert _list_backup_severities(checked[1]) == ["block", "warn"]
        assert "block" in _list_backup_severities(upgraded[1])
        master = (await rest.get("/_cat/master?h=node")).text.strip()
        others = ", ".join(node.name for node in cluster.nodes if node.name != master)
        assert f"failed verification: {others} cannot read" in created[2]
        assert await list_snapshots() == {"nightly": ("SUCCESS", "failed")}

        # Verification passes after the repair, but the earlier snapshot still lacks the other nodes' shards.
        _share_directory(cluster, master)
        code, refused, _ = await run("upgrade", "prod", *_TO, "--by-hand", "--json")
        assert (code, "block" in _list_backup_severities(refused)) == (3, True)
        assert (await run("check", "prod", *_TO, "--json"))[1]["snapshots"]["failed_repositories"] == []
        code, restored, _ = await run("snapshot", "restore", "prod", "nightly", "--rename", "broken-*", "--json")
        assert (code, restored["status"]) == (1, "FAILED")
        assert any("failed verification" in warning for warning in restored["warnings"])
        (await rest.delete("/broken-orders")).raise_for_status()

        # The remedy: an empty location that all nodes share, and a new snapshot.
        shared = Path(await cluster.driver.ensure_snapshot_dir(cluster.nodes[0])) / "new"
        moved = await rest.put("/_snapshot/main", json={"type": "fs", "settings": {"location": str(shared)}})
        moved.raise_for_status()
        assert (await run("snapshot", "create", "prod", "--name", "manual"))[0] == 0
        assert await list_snapshots() == {"manual": ("SUCCESS", "passed")}
        code, report, _ = await run("check", "prod", *_TO, "--json")
        assert (code, _list_backup_severities(report)) == (0, [])
        assert (await run("snapshot", "restore", "prod", "manual", "--rename", "restored-*"))[0] == 0
        assert (await rest.get("/restored-orders/_count")).json()["count"] == 30
