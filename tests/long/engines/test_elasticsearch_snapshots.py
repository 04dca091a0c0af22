"""Tests on a real node what Shardlift reports if OpenSearch 3.4 cannot read a snapshot by Elasticsearch."""

import json

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import clone_images_dir
from tests.support.engine.single_node import run_node, upgrade_node

pytestmark = pytest.mark.timeout(1800)

SOURCE, MIDDLE, TARGET = "elasticsearch:7.10.2", "opensearch:2.19.4", "opensearch:3.4.0"


def test_snapshot_by_elasticsearch_is_announced_and_listed_as_unreadable() -> None:
    with run_node(SOURCE, MIDDLE) as (home, node):

        def run_json(line: str) -> dict:
            return json.loads(run_cli_command(home, *line.split(), "--json"))

        clone_images_dir(home, TARGET)
        node.put("/books/_doc/1", json={"text": "first"}).raise_for_status()
        upgrade_node(home, MIDDLE)
        run_json("task finalize small")
        node.delete("/books").raise_for_status()
        check = run_json(f"check small --to {TARGET} --downtime")
        assert "snapshots_stay_readable" in [finding["rule"] for finding in check["findings"]]
        upgrade_node(home, TARGET)
        assert node.get("/_snapshot/shardlift/_all").is_error

        listing = run_json("snapshot list small")
        (old,) = (snapshot for snapshot in listing["snapshots"] if snapshot["unreadable"])
        assert "must contain OpenSearch mask" in listing["errors"]["shardlift"]
        assert "unreadable" in run_cli_command(home, "snapshot", "list", "small")
        run_json(f"snapshot delete small {old['name']}")
        assert node.get("/_snapshot/shardlift/_all").is_success
