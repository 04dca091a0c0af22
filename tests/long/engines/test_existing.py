"""Tests of `shardlift check URL` against externally created, secured clusters."""

import json
from typing import Any

import pytest

from tests.support.engine.secured import UPGRADE_ACCOUNT, SecuredCluster, run_secured_cluster

# Findings that a read-only account always gets. The test build of Elasticsearch lacks the deprecation check for 9.
BASELINE_FINDINGS = {
    "opensearch:2.19.4": [
        ("bootstrap_over", "warn"),
        ("defaults_unchanged", "warn"),
        ("logins_tested", "warn"),
        ("jvm_options_fit", "warn"),
    ],
    "elasticsearch:8.19.0": [
        ("bootstrap_over", "warn"),
        ("deprecations_resolved", "warn"),
        ("defaults_unchanged", "warn"),
        ("latest_patch_first", "warn"),
    ],
}


@pytest.mark.parametrize(
    ("reference", "target"),
    [("opensearch:2.19.4", "opensearch:3.4.0"), ("elasticsearch:8.19.0", "elasticsearch:9.2.4")],
)
def test_check_of_secured_cluster_works_with_minimal_role(
    shardlift, monkeypatch, fast_home, reference: str, target: str
) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", UPGRADE_ACCOUNT[1])
    with run_secured_cluster(reference) as cluster:
        created = cluster.request("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}})
        assert created.json()["shards_acknowledged"] is True
        ca = ("--ca", str(cluster.directory / "certs" / "ca.pem"))
        page = fast_home / "report.html"
        args = ("check", cluster.nodes[0].url, "--to", target, "--no-snapshot", "--user", UPGRADE_ACCOUNT[0], *ca)
        code, report, err = shardlift(*args, "--report", str(page), "--json")
        assert (code, _list_findings(report)) == (0, BASELINE_FINDINGS[reference]), err
        assert (report["cluster"], report["running"], report["nodes"]) == ("books", [reference], 3)
        assert report["indices"] == len(cluster.request("GET", "/_cat/indices?format=json&expand_wildcards=all").json())
        assert report["target"].startswith(target)
        assert "books can be upgraded to" in page.read_text()
        assert "books can be upgraded to" in shardlift(*args)[1]
        code, refused, _ = shardlift(*args, "--backup-check", "--json")
        assert (code, ("indices_backed_up", "block") in _list_findings(refused)) == (3, True)
        _assert_removed_settings_reported(shardlift, cluster, args, reference)
        _assert_connection_errors(shardlift, monkeypatch, cluster, ca)


def _list_findings(report: dict[str, Any]) -> list[tuple[str, str]]:
    return [(finding["rule"], finding["severity"]) for finding in report["findings"]]


def _assert_removed_settings_reported(
    shardlift, cluster: SecuredCluster, args: tuple[str, ...], reference: str
) -> None:
    """Assert that settings removed in the target version are reported, and that the remedies clear the findings."""
    opensearch = reference.startswith("opensearch")
    old = "cluster.service.slow_master_task_logging_threshold" if opensearch else "tracing.apm.enabled"
    cluster.request(
        "PUT", "/_cluster/settings", {"persistent": {old: "20s" if opensearch else "false"}}
    ).raise_for_status()
    expected = [("no_archived_settings", "warn"), *BASELINE_FINDINGS[reference]]
    if opensearch:  # Elasticsearch 9 supports every setting that an 8.19 template can have
        template = {"template": {"settings": {"index.store.hybrid.mmap.extensions": ["dvd"]}}}
        cluster.request("PUT", "/_component_template/films", template).raise_for_status()
        expected.insert(2, ("no_removed_settings", "block"))
    code, report, err = shardlift(*args, "--json")
    assert (code, _list_findings(report)) == (3 if opensearch else 0, expected), err
    assert old in report["findings"][0]["evidence"]
    method, path, body = report["findings"][0]["remedy"].removeprefix("before the upgrade, ").split(" ", 2)
    cluster.request(method, f"/{path}", json.loads(body)).raise_for_status()
    if opensearch:
        method, path, body = report["findings"][2]["commands"][0].split(" ", 2)
        cluster.request(method, f"/{path}", json.loads(body)).raise_for_status()
    assert _list_findings(shardlift(*args, "--json")[1]) == BASELINE_FINDINGS[reference]


def _assert_connection_errors(shardlift, monkeypatch, cluster: SecuredCluster, ca: tuple[str, str]) -> None:
    url = cluster.nodes[0].url
    for code, args, message in (
        (1, (url, *ca), "requires authentication"),
        (2, (url, "--user", UPGRADE_ACCOUNT[0]), "an untrusted CA"),
        (2, (url.replace("https", "http"), "--user", UPGRADE_ACCOUNT[0]), "if the cluster uses TLS"),
    ):
        result = shardlift("check", *args, "--to", "opensearch:3.4.0")
        assert (result[0], message in result[2]) == (code, True), result[2]
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", "wrong")
    code, _, err = shardlift("check", url, "--user", UPGRADE_ACCOUNT[0], *ca, "--to", "opensearch:3.4.0")
    assert (code, "check the username and password" in err) == (1, True)
