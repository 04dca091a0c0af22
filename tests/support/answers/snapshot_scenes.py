"""Test scenarios for repositories and snapshots."""

import secrets
from collections.abc import Iterable

import pytest

from shardlift.errors import EngineError
from shardlift.model import EXCLUDE_NAME, SnapshotState
from tests.support.answers.scene_context import SceneContext

_UNPARSED = {"enabled": False}


def _filter_user_indices(indices: Iterable[str] | None) -> list[str]:
    """Return the sorted index names without the system indices, which Elasticsearch adds to every snapshot."""
    return sorted(name for name in indices or () if not name.startswith("."))


async def scene_backups(stage: SceneContext) -> None:
    """Read the backup status of a cluster with two snapshots, a restored index and a read-only repository.

    The newer snapshot sorts first by name.
    """
    admin, location = stage.admin, f"{stage.facts.repositories}/backups"
    await stage.create_index("books", {"number_of_shards": 2}, pages=1)
    await stage.create_index("films", {}, pages=1)
    await admin.add_repository("own", {"location": location})
    with pytest.raises(EngineError, match=r"path\.repo"):
        await admin.add_repository("bad", {"location": "/nowhere"})
    with pytest.raises(EngineError, match="no index matches"):
        await admin.take_snapshot("own", "none", "nothing-*")
    for name, indices in (("z-old", "books,fil*"), ("a-new", "books")):
        await stage.upgrader.take_snapshot("own", name, indices)
        await stage.wait_until("_snapshot/_status", lambda response: not response["snapshots"])
    await admin.take_snapshot("own", "a-new", "books")  # retry, as if the response had been lost
    await stage.send_request("DELETE films")
    await stage.send_request("POST _snapshot/own/z-old/_restore?wait_for_completion=true", {"indices": "films"})
    await stage.create_index(
        "later", {"index.routing.allocation.exclude.snapshot": "x"}
    )  # matches the filter for mounts
    await stage.send_request(
        "PUT _snapshot/theirs", {"type": "fs", "settings": {"location": location, "readonly": True}}
    )

    observation = await stage.reader.observe(backups=True)
    assert [(repository.name, repository.read_only, repository.problem) for repository in observation.repositories] == [
        ("own", False, ""),
        ("theirs", True, ""),
    ]
    assert {name: observation.backups[name].snapshot for name in _filter_user_indices(observation.backups)} == {
        "books": "a-new",
        "films": "z-old",
    }
    assert _filter_user_indices(observation.snapshotted_indices or ()) == ["books", "films"]
    assert [(entry.name, entry.indices) for entry in await stage.reader.list_snapshots("own")] == [
        ("a-new", None),
        ("z-old", None),
    ]
    snapshots = await stage.reader.fetch_snapshots("own", ["a-new", "z-old", "none"])
    new, old = snapshots["a-new"], snapshots["z-old"]
    assert (len(snapshots), new.is_own) == (2, stage.facts.is_at_least("7.3.0"))
    assert await stage.reader.fetch_snapshots("missing", ["a-new"]) == {}
    assert await stage.reader.list_policy_repositories() == {}
    assert (new.state, _filter_user_indices(new.indices), new.failed_shards) == (SnapshotState.SUCCESS, ["books"], 0)
    assert new.shards == len(new.indices or ()) + 1
    assert (_filter_user_indices(old.indices), new.foreign, bool(new.version)) == (["books", "films"], False, True)
    times = [at for snapshot in (old, new) for at in (snapshot.started_at, snapshot.ended_at) if at is not None]
    assert (len(times), times) == (4, sorted(times))
    assert (await stage.reader.list_snapshots("missing"), await stage.reader.list_mounted_indices()) == ((), ())
    for name in ("a-new", "a-new", "z-old"):
        await stage.upgrader.delete_snapshot("own", name)
    assert await admin.list_snapshots("own") == ()


async def scene_repository_storage(stage: SceneContext) -> None:
    """Read where repositories may be and how full the disks are, and clean up a repository."""
    roots, disks = await stage.reader.fetch_repository_roots(), await stage.reader.fetch_data_disks()
    assert stage.facts.repositories in roots[stage.a].roots
    assert roots[stage.a].home
    (disk,) = disks[stage.a]
    assert 0 < disk.available_bytes < disk.total_bytes

    await stage.create_index("books", {}, pages=1)
    await stage.admin.add_repository("tidy", {"location": f"{stage.facts.repositories}/tidy"})
    await stage.upgrader.take_snapshot("tidy", "kept", "books")
    await stage.wait_until("_snapshot/_status", lambda response: not response["snapshots"])
    await stage.reader.require_readable_snapshot("tidy", "kept")
    if stage.facts.is_at_least("7.4.0"):
        await stage.upgrader.clean_up_repository("tidy")
    assert [snapshot.name for snapshot in await stage.reader.list_snapshots("tidy")] == ["kept"]


def _mark_as_scheduled(stage: SceneContext) -> dict[str, object]:
    """Return the metadata that SLM or SM adds. The test archives have neither."""
    key = "sm_policy" if stage.facts.is_at_least(None) else "policy"
    return {"metadata": {key: "nightly"}} if stage.facts.is_at_least("7.3.0") else {}


async def scene_running_snapshot(stage: SceneContext) -> None:
    """Query a cluster while a snapshot is running.

    In this state the master queries the nodes on behalf of the caller, which requires an additional privilege.
    """
    await stage.create_index(
        "books", {}, mappings=_UNPARSED if stage.facts.is_at_least("7.0.0") else {"_doc": _UNPARSED}
    )
    for number in range(9):  # many small files: the snapshot takes a minute, but can be aborted after each file
        await stage.send_request(f"PUT books/_doc/{number}?refresh=true", {"noise": secrets.token_urlsafe(24_000)})
    slow = {"location": f"{stage.facts.repositories}/slow", "max_snapshot_bytes_per_sec": "4kb"}
    await stage.admin.add_repository("slow", slow)
    await stage.send_request("PUT _snapshot/slow/now", {"indices": "books", **_mark_as_scheduled(stage)})
    await stage.wait_until(
        "_snapshot/_status",
        lambda response: response["snapshots"] and response["snapshots"][0]["shards_stats"]["started"],
    )
    assert await stage.upgrader.is_snapshot_running()
    observation = await stage.reader.observe(backups=True)
    assert (observation.running_snapshots, observation.snapshotted_indices, stage.reader.denied_requests) == (
        1,
        frozenset(),
        [],
    )
    (running,) = await stage.reader.list_snapshots("slow")
    assert (running.name, running.state, running.ended_at) == ("now", SnapshotState.RUNNING, None)
    assert (running.started_at is not None, running.failed_shards) == (True, 0)
    (progress,) = await stage.reader.list_running_snapshots()
    assert (progress.name, progress.repository) == ("now", "slow")
    assert progress.policy == ("nightly" if _mark_as_scheduled(stage) else "")
    assert progress.shards_done < progress.shards
    assert progress.done_bytes < progress.total_bytes
    await stage.upgrader.put_setting("persistent", EXCLUDE_NAME, "x")
    await stage.upgrader.flush()
    await stage.upgrader.retry_failed_allocations()
    assert await stage.upgrader.is_snapshot_running(), "the snapshot must outlast all of these calls"
    await stage.admin.delete_snapshot("slow", "now")
    await stage.wait_until("_snapshot/_status", lambda response: not response["snapshots"])
    assert not await stage.upgrader.is_snapshot_running()


async def scene_repository_verification(stage: SceneContext) -> None:
    """Verify a repository in a shared directory, and one whose relative path differs on each node."""
    shared = f"{stage.facts.repositories}/verified"
    for name, location in (("shared", shared), ("denied", f"{shared}-too"), ("unshared", "relative")):
        await stage.send_request(
            f"PUT _snapshot/{name}?verify=false", {"type": "fs", "settings": {"location": location}}
        )
    assert await stage.upgrader.verify_repository("shared") == ""
    failure = await stage.upgrader.verify_repository("unshared")
    assert failure.startswith(f"{stage.b} cannot read the test file")
    with pytest.raises(EngineError, match="repository_missing_exception"):
        await stage.upgrader.verify_repository("missing")
    if stage.facts.secured:
        with pytest.raises(EngineError, match="lacks the privilege cluster:admin/repository/verify"):
            await stage.reader.verify_repository("denied")
