"""Tests on real nodes that a restored index can start, and that nothing takes it away again."""

import json
import re
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.api.running_server import poll_until
from tests.support.engine import secured
from tests.support.engine.full_distribution import ELASTICSEARCH_6
from tests.support.engine.restore_cluster import RestoreTestCluster, open_restore_cluster

pytestmark = pytest.mark.timeout(900)

OpenSite = Callable[..., AbstractContextManager[RestoreTestCluster]]
OPENSEARCH, ELASTICSEARCH = "opensearch:2.19.4", "elasticsearch:8.19.21"
ALLOCATION = "index.routing.allocation."
BOX = f"{ALLOCATION}require.box_type"
UNMET = {
    "orphan": {BOX: "gone"},
    "pinned": {f"{ALLOCATION}require._id": "replaced-node"},
    "hosted": {f"{ALLOCATION}include._host": "retired.example"},
    "banned": {f"{ALLOCATION}exclude._name": "node-*"},
}
MET = {"kept": {BOX: "hot"}, "local": {f"{ALLOCATION}require._host": "127.*"}, "plain": {}}
SNAPSHOTS = ("saved", "external")


@pytest.fixture
def site_of(shardlift, monkeypatch: pytest.MonkeyPatch) -> Iterator[OpenSite]:
    with tempfile.TemporaryDirectory(prefix="shardlift-backups-") as directory:
        Path(directory).chmod(0o777)
        yield partial(open_restore_cluster, name="shop", backups=Path(directory), tools=(shardlift, monkeypatch))


def configure_two_nodes(reference: str) -> tuple[str, str]:
    data_only = "node.master: false" if reference == ELASTICSEARCH_6 else "node.roles: [data]"
    return "node.attr.box_type: hot\n", f"node.attr.box_type: warm\n{data_only}\n"


def create_index(site: RestoreTestCluster, name: str, filters: dict[str, str], replicas: int = 1) -> None:
    """Create an index with one document. It gets its filters afterward, as if their nodes had been replaced."""
    settings = {"number_of_shards": 2, "number_of_replicas": replicas}
    site.app.request_as_admin(f"PUT {name}", {"settings": settings, "aliases": {f"{name}-alias": {}}})
    site.app.request_as_admin(f"PUT {name}/_doc/1?refresh=true", {})
    if filters:
        site.app.request_as_admin(f"PUT {name}/_settings", filters)


def take_snapshots(site: RestoreTestCluster) -> None:
    """Take one snapshot with Shardlift, which saves the filters, and one without.

    The second could be another cluster's, so later safety snapshots need the stored choice of the repository.
    """
    site.run("snapshot", "create", "shop", "--name", "saved", "--repository", "backups")
    site.app.request_as_admin("PUT _snapshot/backups/external?wait_for_completion=true")


def fetch_filters(site: RestoreTestCluster, names: str) -> dict[str, dict[str, str]]:
    indices = site.app.request_as_admin(f"GET {names}/_settings?flat_settings=true")
    return {
        name: {key: value for key, value in index["settings"].items() if ALLOCATION in key and "_tier" not in key}
        for name, index in indices.items()
    }


def count_documents(site: RestoreTestCluster, names: str) -> int:
    return int(site.app.request_as_admin(f"GET {names}/_count")["count"])


def list_dropped(result: Any) -> dict[str, dict[str, str]]:
    return {entry["index"]: {entry["setting"]: entry["value"]} for entry in result["dropped_filters"]}


def wait_until_green(site: RestoreTestCluster, names: str) -> None:
    site.app.request_as_admin(f"GET _cluster/health/{names}?wait_for_status=green&timeout=25s")


def send_request(site: RestoreTestCluster, request: str) -> None:
    method, path, *body = request.split(" ", 2)
    site.app.request_as_admin(f"{method} {path}", json.loads(body[0]) if body else None)


@pytest.mark.parametrize("reference", [OPENSEARCH, ELASTICSEARCH, ELASTICSEARCH_6])
def test_unmet_filters_are_dropped_with_and_without_replace(site_of: OpenSite, reference: str, wording) -> None:
    names = ",".join(UNMET | MET)
    with site_of(reference, nodes=configure_two_nodes(reference)) as site:
        for name, filters in (UNMET | MET).items():
            create_index(site, name, filters, replicas=0 if name == "kept" else 1)
        site.app.request_as_admin("PUT kept/_settings", {"number_of_replicas": 1})
        take_snapshots(site)

        for snapshot in SNAPSHOTS:
            site.app.request_as_admin(f"DELETE {names}")
            for options in ((), ("--replace", "--yes")):
                result = site.restore_snapshot("--indices", names, *options, "--json", snapshot=snapshot)
                wait_until_green(site, names.replace("kept,", ""))
                assert fetch_filters(site, names) == {name: {} for name in UNMET} | MET
                assert list_dropped(result) == UNMET
                assert result["missing"] == []
                assert [warning for warning in result["warnings"] if "2 replica shards of kept" in warning]
                assert count_documents(site, "orphan-alias" if snapshot == "saved" else "orphan") == 1

        prompt = site.restore_snapshot("--indices", "orphan", "--replace", "--json", code=2)["message"]
        assert prompt == wording(name="confirmation")
        printed = site.shardlift(
            "snapshot", "restore", "shop", "saved", "--indices", "orphan,kept", "--rename", "copy-*"
        )[1]
        assert re.sub(r"(?m)^.*[\d.]+ (?:[KM]i)?B\b.*\n", "", printed) == wording(name="result")
        site.restore_snapshot("--indices", "orphan", "--rename", "other-*", snapshot="external")
        assert count_documents(site, "other-orphan") == 1


def test_shrunk_index_starts_on_a_different_node(site_of: OpenSite) -> None:
    """Elasticsearch 6.8 keeps `initial_recovery._id` in a shrunk index, which must not count as a filter."""
    with site_of(ELASTICSEARCH_6, nodes=configure_two_nodes(ELASTICSEARCH_6)) as site:
        admin = site.app.request_as_admin
        admin("PUT logs", {"settings": {"number_of_replicas": 0, "index.blocks.write": True, BOX: "hot"}})
        wait_until_green(site, "logs")
        admin("POST logs/_shrink/small", {"settings": {"number_of_shards": 1, "number_of_replicas": 0}})
        wait_until_green(site, "small")
        admin("PUT small/_settings", {BOX: "warm"})
        admin("GET _cluster/health?wait_for_no_relocating_shards=true&wait_for_events=languid")
        take_snapshots(site)
        assert site.restore_snapshot("--indices", "small", "--rename", "copy", "--json")["dropped_filters"] == []


def test_filter_of_a_restarting_node_is_kept(site_of: OpenSite, wording) -> None:
    with site_of(OPENSEARCH, nodes=configure_two_nodes(OPENSEARCH)) as site:
        create_index(site, "warm", {BOX: "warm"}, replicas=0)
        take_snapshots(site)
        site.app.request_as_admin("DELETE warm")
        secured.stop_node(site.cluster.nodes[1])
        site.app.request_as_admin("GET _cluster/health?wait_for_nodes=1")

        refusal = site.restore_snapshot("--indices", "warm", "--json", code=3)
        assert [refusal["message"], refusal["remedy"]] == wording(name="refusal")
        assert site.cluster.request("HEAD", "/warm").status_code == 404
        failed = site.restore_snapshot("--indices", "warm", "--json", snapshot="external", code=1)
        assert [failed["problem"], failed["missing"]] == wording(name="failure")

        secured.start_node(site.cluster.nodes[1])
        poll_until(lambda: site.app.request_as_admin("GET _cluster/health")["number_of_nodes"], lambda n: n == 2)
        site.app.request_as_admin("DELETE warm")
        site.restore_snapshot("--indices", "warm", snapshot="external")
        assert fetch_filters(site, "warm") == {"warm": {BOX: "warm"}}


def test_index_of_a_missing_tier_starts(site_of: OpenSite) -> None:
    preference = f"{ALLOCATION}include._tier_preference"
    with site_of(ELASTICSEARCH, nodes=["node.roles: [master, data_hot, data_content]\n"]) as site:
        create_index(site, "cold", {preference: "data_cold"}, replicas=0)
        create_index(site, "warm", {preference: "data_warm,data_hot"}, replicas=0)
        take_snapshots(site)
        for snapshot in SNAPSHOTS:
            site.app.request_as_admin("DELETE cold,warm")
            for options in ((), ("--replace", "--yes")):
                result = site.restore_snapshot("--indices", "cold,warm", *options, "--json", snapshot=snapshot)
                assert list_dropped(result) == {"cold": {preference: "data_cold"}}
                assert count_documents(site, "cold,warm") == 2


def test_backing_indices_keep_the_filters_that_a_node_meets(site_of: OpenSite, wording) -> None:
    boxes = {"aged": ("gone", "hot"), "fresh": ("hot", "gone")}
    backing = {f".ds-{stream}-00000{at}": box for stream, own in boxes.items() for at, box in enumerate(own, 1)}
    expected = {name: {BOX: box} if box == "hot" else {} for name, box in backing.items()}
    with site_of(OPENSEARCH, nodes=["node.attr.box_type: hot\n"]) as site:
        admin = site.app.request_as_admin
        template = {"settings": {"number_of_replicas": 0}}
        admin("PUT _index_template/streams", {"index_patterns": [*boxes], "data_stream": {}, "template": template})
        for stream in boxes:
            admin(f"POST {stream}/_doc?refresh=true", {"@timestamp": 1})
            admin(f"POST {stream}/_rollover")
            admin(f"POST {stream}/_doc?refresh=true", {"@timestamp": 2})
        for name, box in backing.items():
            admin(f"PUT {name}/_settings", {BOX: box})
        take_snapshots(site)

        for snapshot in SNAPSHOTS:
            admin("DELETE _data_stream/aged,fresh")
            result = site.restore_snapshot("--indices", "aged,fresh", "--json", snapshot=snapshot)
            assert fetch_filters(site, "aged,fresh") == expected
            assert list_dropped(result).keys() == {name for name, box in backing.items() if box == "gone"}
            assert count_documents(site, "aged,fresh") == 4

        site.assign_roles("shardlift", "shardlift_way_back")
        admin("DELETE _data_stream/aged")
        (unchanged,) = site.restore_snapshot("--indices", "aged", "--json", code=1)["missing"]
        send_request(site, unchanged["remedy"].removeprefix("send "))
        assert fetch_filters(site, "aged,fresh") == expected

        admin("PUT .ds-aged-000002/_settings", {BOX: None})  # as after a crash
        site.assign_roles("shardlift", "shardlift_way_back", "shardlift_restore")
        site.restore_snapshot("--indices", "-*")
        assert fetch_filters(site, "aged,fresh") == expected

        site.assign_roles("shardlift", "shardlift_way_back")
        admin("DELETE _data_stream/fresh")
        failed = site.restore_snapshot("--indices", "fresh", "--json", snapshot="external", code=1)
        assert [failed["problem"], *(entry["remedy"] for entry in failed["missing"])] == wording


def test_ilm_does_not_delete_a_restored_index_that_it_had_shrunk(site_of: OpenSite) -> None:
    """The source index is only seconds older, so the policy's age ends between the two dates plus the day of grace."""
    with site_of(ELASTICSEARCH_6) as site:
        admin = site.app.request_as_admin

        def put_policy(age_s: int) -> None:
            warm = {"min_age": "20s", "actions": {"shrink": {"number_of_shards": 1}}}
            phases = {"warm": warm, "delete": {"min_age": f"{age_s}s", "actions": {"delete": {}}}}
            admin("PUT _ilm/policy/logs", {"policy": {"phases": phases}})

        def explain() -> dict[str, Any]:
            return (
                site.cluster.request("GET", "/shrink-logs/_ilm/explain")
                .json()
                .get("indices", {})
                .get("shrink-logs", {})
            )

        put_policy(864_000)
        admin("PUT logs", {"settings": {"number_of_shards": 2, "number_of_replicas": 0, "lifecycle.name": "logs"}})
        poll_until(explain, lambda state: (state.get("phase"), state.get("step")) == ("warm", "complete"))
        take_snapshots(site)
        for snapshot in SNAPSHOTS:
            created_ms = admin("GET shrink-logs/_settings")["shrink-logs"]["settings"]["index"]["creation_date"]
            admin("DELETE shrink-logs")
            (node,) = admin("GET _nodes/stats/jvm")["nodes"].values()
            put_policy(86_400 + (node["timestamp"] - int(created_ms)) // 1000 + 18)
            (suspended,) = site.restore_snapshot("--indices", "shrink-logs", "--json", snapshot=snapshot)["suspended"]
            assert (suspended["index"], explain()["managed"]) == ("shrink-logs", False)


def test_mounted_index_needs_its_source_snapshot(site_of: OpenSite, wording) -> None:
    search_node = "node.roles: [cluster_manager, data, search]\nnode.search.cache.size: 50mb\n"
    with site_of(OPENSEARCH, nodes=[search_node]) as site:
        admin = site.app.request_as_admin

        def check_backups() -> list[list[str]]:
            words = ("check", "shop", "--to", "opensearch:3.4.0", "--downtime", "--backup-check", "--json")
            findings = site.shardlift(*words)[1]["findings"]
            return [[f["reason"], f["evidence"], f["remedy"]] for f in findings if f["rule"] == "indices_backed_up"]

        settings = {"location": str(site_of.keywords["backups"] / "cold")}
        create_index(site, "logs", {}, replicas=0)
        admin("PUT _snapshot/cold", {"type": "fs", "settings": settings})
        admin("PUT _snapshot/cold/source?wait_for_completion=true", {"indices": "logs"})
        admin("PUT _snapshot/cold", {"type": "fs", "settings": settings | {"readonly": True}})
        mount = {"storage_type": "remote_snapshot", "rename_pattern": "logs", "rename_replacement": "mounted"}
        admin("POST _snapshot/cold/source/_restore?wait_for_completion=true", mount | {"include_aliases": False})
        take_snapshots(site)
        assert check_backups() == []
        site.restore_snapshot("--indices", "mounted", "--rename", "copy")
        assert count_documents(site, "copy") == 1

        admin("DELETE copy")
        next(Path(settings["location"]).glob("snap-*.dat")).rename(moved := Path(settings["location"], "moved"))
        assert check_backups() == wording(name="check")
        assert "source snapshot is missing" in site.run(
            "check", "shop", "--to", "opensearch:3.4.0", "--downtime", code=3
        )

        admin("DELETE mounted")
        (uuid,) = (entry["uuid"] for entry in admin("GET _snapshot/cold/_all?verbose=false")["snapshots"])
        moved.rename(moved.with_name(f"snap-{uuid}.dat"))
        admin("PUT _snapshot/cold", {"type": "fs", "settings": settings})
        admin("DELETE _snapshot/cold/source")
        refusal = site.restore_snapshot("--indices", "mounted", "--json", code=3)
        assert [refusal["message"], refusal["remedy"]] == wording(name="refusal")
        failed = site.restore_snapshot("--indices", "mounted", "--json", snapshot="external", code=1)
        assert failed["problem"] == wording(name="failure")
