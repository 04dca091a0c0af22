"""Tests that a restore into a new cluster names what differs from the original, and that ILM continues there."""

import json
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support.api.running_server import poll_until
from tests.support.engine.full_distribution import ELASTICSEARCH_6
from tests.support.engine.restore_cluster import RestoreTestCluster, open_restore_cluster

pytestmark = pytest.mark.timeout(900)

_SETTINGS = {"action.auto_create_index": "+logs-*,+.*,-*", "cluster.routing.allocation.disk.watermark.low": "88%"}
_USER = ("early", "Early-horse-1")


@pytest.fixture
def site_of(shardlift, monkeypatch: pytest.MonkeyPatch) -> Iterator[partial]:
    with tempfile.TemporaryDirectory(prefix="shardlift-backups-") as directory:
        Path(directory).chmod(0o777)
        yield partial(open_restore_cluster, backups=Path(directory), tools=(shardlift, monkeypatch))


def list_differences(result: dict) -> list[str]:
    return [entry["name"] for entry in result["differences"]]


def fetch_step(site: RestoreTestCluster, index: str) -> str:
    return site.app.request_as_admin(f"GET {index}/_ilm/explain")["indices"][index].get("step")


def test_printed_commands_complete_a_restore_without_settings_and_users(site_of) -> None:
    def build_template(replicas: int) -> dict:
        return {"template": {"settings": {"number_of_replicas": replicas}}, "_meta": {"managed": True}}

    with site_of("elasticsearch:8.19.21", "lost") as site:
        admin = site.app.request_as_admin
        admin("PUT _cluster/settings", {"persistent": _SETTINGS, "transient": {"search.max_buckets": 70000}})
        admin(f"PUT _security/user/{_USER[0]}", {"password": _USER[1], "roles": []})
        admin("PUT _component_template/built-in", build_template(0))
        admin("PUT _ingest/pipeline/own", {"processors": [], "description": "original"})
        admin("PUT books", {"settings": {"number_of_replicas": 0}})
        site.run("snapshot", "create", "lost", "--name", "saved")
    with site_of("elasticsearch:8.19.21", "fresh", readonly=True) as site:
        admin = site.app.request_as_admin
        admin("PUT _component_template/built-in", build_template(2))  # the test archive installs none itself
        admin("PUT _ingest/pipeline/own", {"processors": [], "description": "staging"})
        result = site.restore_snapshot("--json")
        assert [entry["name"] for entry in result["overwritten"]] == ["built-in"]
        assert list_differences(result) == ["own", "security", *_SETTINGS, "search.max_buckets"]

        for printed in result["commands"]:
            if printed.startswith("shardlift "):
                site.run(*printed.replace("'", "").split()[1:], "--yes")
            else:
                method, path, body = printed.split(" ", 2)
                admin(f"{method} {path}", json.loads(body))
        assert site.cluster.request("GET", "/_security/_authenticate", login=_USER).is_success
        assert list_differences(site.restore_snapshot("--indices", "-*", "--json")) == []


def test_index_continues_the_force_merge_that_the_snapshot_has_interrupted(site_of) -> None:
    policy = {"policy": {"phases": {"warm": {"min_age": "1d", "actions": {"forcemerge": {"max_num_segments": 1}}}}}}
    with site_of(ELASTICSEARCH_6, "lost", nodes=("node.data: false\n", "node.master: false\n")) as site:
        admin, data_node = site.app.request_as_admin, site.cluster.nodes[1].process
        admin("PUT _ilm/policy/merge", policy)
        admin("PUT logs", {"settings": {"lifecycle.name": "merge", "number_of_shards": 1, "number_of_replicas": 0}})
        admin("PUT odd", {"settings": {"lifecycle.name": "unknown", "number_of_replicas": 0}})
        admin("PUT _cluster/settings", {"transient": {"discovery.zen.publish_timeout": "1s"}})
        poll_until(partial(fetch_step, site, "logs"), lambda step: step == "complete")
        current = {"phase": "new", "action": "complete", "name": "complete"}
        merge = {"phase": "warm", "action": "forcemerge", "name": "forcemerge"}
        data_node.suspend()  # the merge cannot end before the snapshot has saved the index metadata
        try:
            admin("POST _ilm/move/logs", {"current_step": current, "next_step": merge})
            admin("PUT _snapshot/backups/saved", {"indices": "logs,odd"})
        finally:
            data_node.resume()
        poll_until(
            lambda: admin("GET _snapshot/backups/saved")["snapshots"][0]["state"], lambda state: state == "SUCCESS"
        )
        poll_until(partial(fetch_step, site, "logs"), lambda step: step == "completed")
        admin("DELETE logs,odd")

        renamed = {"indices": "logs", "rename_pattern": "logs", "rename_replacement": "by-hand"}
        admin("POST _snapshot/backups/saved/_restore?wait_for_completion=true", renamed)
        site.restore_snapshot(code=1)  # the policy of `odd` has never existed
        poll_until(partial(fetch_step, site, "logs"), lambda step: step == "completed")
        assert fetch_step(site, "by-hand") == "forcemerge"
