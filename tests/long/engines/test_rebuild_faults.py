"""Tests that `reindex` keeps an index and its writes if the copy is damaged or deleted, or if the disk is full."""

import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from tests.support.api.running_server import poll_until
from tests.support.cli_process import ShardliftProcess
from tests.support.engine.managed_cluster import extract_remedy_request
from tests.support.twins.history import History
from tests.support.twins.twins import Twins, run_twins

pytestmark = pytest.mark.timeout(900)

OLD, NEW, DOCUMENTS = "books", "rebuilt-2-books", 60_000
WATERMARKS = [f"cluster.routing.allocation.disk.watermark.{name}" for name in ("low", "high", "flood_stage")]


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[True, False], ids=["_reindex", "scroll and bulk"])
async def nodes(request: pytest.FixtureRequest) -> AsyncIterator[Twins]:
    async with run_twins("opensearch:2.19.4", has_module=request.param) as twins:
        lines = [line for number in range(DOCUMENTS) for line in ({"index": {}}, {"page": number})]
        settings = {"number_of_replicas": 0, "translog.durability": "async"}
        twins.take_snapshot(History(requests=[("PUT", OLD, {"settings": settings}), ("POST", f"{OLD}/_bulk", lines)]))
        yield twins


@pytest.fixture
def twins(nodes: Twins) -> Twins:
    """A node with the old index, and with the default watermarks."""
    put_cluster_settings(nodes, {"cluster.routing.*": None, "cluster.info.update.interval": "10s"})
    poll_until(lambda: nodes.new.send("GET", "_cluster/state/blocks")[1]["blocks"], lambda found: "global" not in found)
    nodes.restore(History())
    return nodes


def put_cluster_settings(twins: Twins, settings: dict[str, object]) -> None:
    twins.new.apply([("PUT", "_cluster/settings", {"transient": settings})])


def count_documents(twins: Twins, name: str) -> int:
    twins.new.send("POST", f"{name}/_refresh")
    return twins.new.send("GET", f"{name}/_count")[1].get("count", 0)


def start_copying(twins: Twins) -> ShardliftProcess:
    process = twins.start_reindex()
    assert poll_until(lambda: count_documents(twins, NEW), bool) < DOCUMENTS
    return process


def wait_for_all_documents(twins: Twins) -> None:
    """Wait as long as the copy makes progress. On a busy machine, Shardlift throttles it."""
    copied = 0
    while copied < DOCUMENTS:
        copied = poll_until(lambda: count_documents(twins, NEW), lambda count, before=copied: count > before)


def kill(process: ShardliftProcess) -> None:
    process.kill()
    process.wait(60)


def reach_flood_stage(twins: Twins) -> None:
    """Require more free space than any disk has."""
    put_cluster_settings(twins, dict.fromkeys(WATERMARKS, "1000tb"))


def assert_only_index(twins: Twins, name: str) -> None:
    """Assert that this index has all documents and accepts writes, and that there is no other."""
    assert twins.new.send("GET", "*books/_settings")[1].keys() == {name}
    assert count_documents(twins, OLD) == DOCUMENTS
    poll_until(lambda: twins.new.send("POST", f"{OLD}/_doc", {})[0], lambda status: status == 201)


def test_original_stays_if_the_copy_turns_red_while_a_snapshot_delays_the_swap(twins: Twins) -> None:
    location = str(twins.new.find_repository_dir().with_name("slow"))
    repository = {"type": "fs", "settings": {"location": location, "max_snapshot_bytes_per_sec": "700b"}}
    twins.new.apply([("PUT", "_snapshot/slow", repository), ("PUT", "_snapshot/slow/running", {"indices": OLD})])
    process = twins.start_reindex("--no-snapshot")  # which would wait for the running one before it copies
    wait_for_all_documents(twins)
    poll_until(lambda: twins.new.send("GET", f"{NEW}/_mapping")[1], lambda mapping: "'swapping': True" in str(mapping))

    put_cluster_settings(twins, {"cluster.routing.allocation.enable": "none"})
    ((node_id, node),) = twins.new.send("GET", "_nodes/stats/fs")[1]["nodes"].items()
    uuid = twins.new.send("GET", f"{NEW}/_settings")[1][NEW]["settings"]["index"]["uuid"]
    shutil.rmtree(Path(node["fs"]["data"][0]["path"]) / "indices" / uuid / "0")
    cancel = {"cancel": {"index": NEW, "shard": 0, "node": node_id, "allow_primary": True}}
    twins.new.apply([("POST", "_cluster/reroute", {"commands": [cancel]})])
    put_cluster_settings(twins, {"cluster.routing.allocation.enable": None})
    twins.new.apply([("DELETE", "_snapshot/slow/running", None), ("DELETE", "_snapshot/slow", None)])

    assert f"so {OLD} was not deleted" in twins.wait_for_reindex(process, [1])["message"]
    assert_only_index(twins, OLD)


def test_write_block_is_removed_after_the_copy_was_deleted_by_hand(twins: Twins) -> None:
    kill(start_copying(twins))
    twins.new.apply([("DELETE", NEW, None)])
    if "error" in (result := twins.reindex([0, 1])):  # the engine's task has created an index with that name again
        twins.new.apply([extract_remedy_request(result["remedy"])])
        twins.reindex([0])
    assert_only_index(twins, NEW)


def test_copy_is_undone_when_its_disk_is_about_to_be_full(twins: Twins) -> None:
    process = start_copying(twins)
    reach_flood_stage(twins)
    twins.wait_for_reindex(process, [1])
    put_cluster_settings(twins, dict.fromkeys(WATERMARKS))
    assert_only_index(twins, OLD)


def test_copy_is_undone_above_the_flood_stage(twins: Twins) -> None:
    kill(start_copying(twins))
    # Do not wait for completion: a task that an earlier test has canceled at the flood stage can stay listed forever.
    twins.new.apply([("POST", "_tasks/_cancel?actions=*reindex", None)])
    reach_flood_stage(twins)
    poll_until(lambda: str(twins.new.send("GET", f"{NEW}/_settings")), lambda text: "read_only_allow_delete" in text)
    twins.reindex([1])
    assert twins.new.send("GET", "*books/_settings")[1].keys() == {OLD}
    put_cluster_settings(twins, dict.fromkeys(WATERMARKS))
    assert_only_index(twins, OLD)
