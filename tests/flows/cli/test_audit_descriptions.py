"""Tests that audit records name their cluster and the cause of a refusal."""

from types import SimpleNamespace

import pytest

from shardlift.summary.activity import describe_audit_outcome
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster


@pytest.mark.slow
def test_records_explain_missing_host_access_and_keep_name_of_forgotten_cluster(shardlift) -> None:
    cluster = RestCluster([RestNode(f"data-{at}") for at in range(3)], http_address="127.0.0.1:9")
    with serve_cluster(cluster) as url:
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        for line in (
            "upgrade prod --to 3.4",
            "restart prod",
            "compare prod --to 3.4",
            "replace prod data-1",
        ):
            assert shardlift(*line.split())[0] == 2
            record = shardlift("audit", "list", "--json")[1]["records"][0]
            assert line.split()[0] in record["action"]
            assert "no host access" in describe_audit_outcome(SimpleNamespace(**record)), line
        assert shardlift("cluster", "forget", "prod")[0] == 0
    _header, *rows = shardlift("audit", "list")[1].strip().splitlines()
    assert [" prod " in row for row in rows] == [True] * 6, rows
