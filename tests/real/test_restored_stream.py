"""Tests for restores of a data stream from a snapshot that Shardlift did not take.

A restore deletes the data stream that it has just created, if an allocation filter fails its write index.
"""

import tempfile
from pathlib import Path

import pytest

from tests.support.engine.restore_cluster import open_restore_cluster

pytestmark = pytest.mark.timeout(900)


def test_data_stream_is_restored_again_without_its_unmet_filter(shardlift, monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryDirectory(prefix="shardlift-backups-") as directory:
        backups = Path(directory)
        backups.chmod(0o777)
        with open_restore_cluster(
            "opensearch:2.19.4", name="shop", backups=backups, tools=(shardlift, monkeypatch)
        ) as site:
            admin = site.app.request_as_admin
            template = {"settings": {"number_of_replicas": 0}}
            admin("PUT _index_template/events", {"index_patterns": ["events"], "data_stream": {}, "template": template})
            admin("POST events/_doc?refresh=true", {"@timestamp": 1})
            admin("PUT events/_settings", {"index.routing.allocation.require.box_type": "gone"})
            site.run("snapshot", "create", "shop", "--name", "saved")  # this registers the repository
            admin("PUT _snapshot/backups/external?wait_for_completion=true")
            admin("DELETE _data_stream/events")

            result = site.restore_snapshot("--indices", "events", "--json", snapshot="external")
            assert [entry["index"] for entry in result["dropped_filters"]] == [".ds-events-000001"]
            assert admin("GET events/_count")["count"] == 1

            admin("PUT events/_settings", {"index.default_pipeline": "deleted"})
            admin("PUT _snapshot/backups/unwritable?wait_for_completion=true")
            admin("DELETE _data_stream/events")
            result = site.restore_snapshot("--indices", "events", "--json", snapshot="unwritable", code=1)
            assert [entry["name"] for entry in result["missing"]] == ["deleted"]
