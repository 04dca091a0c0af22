"""Tests of `shardlift check URL` against externally created, secured clusters."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.engine.secured import LOGIN, SecuredCluster, secured_cluster

# Findings that a read-only account always gets. The test build of Elasticsearch lacks the deprecation check for 9.
ALWAYS = {
    "opensearch:2.19.4": [("bootstrap_over", "warn"), ("logins_tested", "warn"), ("jvm_options_fit", "warn")],
    "elasticsearch:8.19.0": [("bootstrap_over", "warn"), ("deprecations_resolved", "warn")],
}


@pytest.mark.parametrize(
    ("reference", "target"),
    [("opensearch:2.19.4", "opensearch:3.4.0"), ("elasticsearch:8.19.0", "elasticsearch:9.2.4")],
)
def test_the_verdict_on_a_secured_cluster_with_the_smallest_role(
    shardlift, monkeypatch, fast_home, reference: str, target: str
) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", LOGIN[1])
    with secured_cluster(reference) as cluster:
        created = cluster.call("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}})
        assert created.json()["shards_acknowledged"] is True
        ca = ("--ca", str(cluster.folder / "certs" / "ca.pem"))
        page = fast_home / "report.html"
        words = ("check", cluster.nodes[0].url, "--to", target, "--user", LOGIN[0], *ca)
        code, report, err = shardlift(*words, "--report", str(page), "--json")
        assert (code, _found(report)) == (0, ALWAYS[reference]), err
        assert (report["cluster"], report["running"], report["nodes"]) == ("books", [reference], 3)
        assert report["indices"] == len(cluster.call("GET", "/_cat/indices?format=json&expand_wildcards=all").json())
        assert report["target"].startswith(target)
        assert "books can be upgraded to" in page.read_text()
        assert "books can be upgraded to" in shardlift(*words)[1]
        code, refused, _ = shardlift(*words, "--backup-check", "--json")
        assert (code, ("indices_backed_up", "block") in _found(refused)) == (3, True)
        _removed_settings(shardlift, cluster, words, reference)
        _refusals(shardlift, monkeypatch, cluster, ca)


def _found(report: dict[str, Any]) -> list[tuple[str, str]]:
    return [(finding["rule"], finding["severity"]) for finding in report["findings"]]


def _removed_settings(shardlift, cluster: SecuredCluster, words: tuple[str, ...], reference: str) -> None:
    """Assert that settings removed in the target version are reported, and that the remedies clear the findings."""
    opensearch = reference.startswith("opensearch")
    old = "cluster.service.slow_master_task_logging_threshold" if opensearch else "tracing.apm.enabled"
    cluster.call(
        "PUT", "/_cluster/settings", {"persistent": {old: "20s" if opensearch else "false"}}
    ).raise_for_status()
    expected = [("no_archived_settings", "warn"), *ALWAYS[reference]]
    if opensearch:  # Elasticsearch 9 supports every setting that an 8.19 template can have
        template = {"template": {"settings": {"index.store.hybrid.mmap.extensions": ["dvd"]}}}
        cluster.call("PUT", "/_component_template/films", template).raise_for_status()
        expected.insert(2, ("no_removed_settings", "block"))
    code, report, err = shardlift(*words, "--json")
    assert (code, _found(report)) == (3 if opensearch else 0, expected), err
    assert old in report["findings"][0]["evidence"]
    method, path, body = report["findings"][0]["remedy"].removeprefix("before the upgrade, ").split(" ", 2)
    cluster.call(method, f"/{path}", json.loads(body)).raise_for_status()
    if opensearch:
        assert "GET _component_template/films" in report["findings"][2]["remedy"]
        cluster.call("PUT", "/_component_template/films", {"template": {"settings": {}}}).raise_for_status()
    assert _found(shardlift(*words, "--json")[1]) == ALWAYS[reference]


def _refusals(shardlift, monkeypatch, cluster: SecuredCluster, ca: tuple[str, str]) -> None:
    url = cluster.nodes[0].url
    for code, words, says in (
        (1, (url, *ca), "requires authentication"),
        (2, (url, "--user", LOGIN[0]), "an untrusted CA"),
        (2, (url.replace("https", "http"), "--user", LOGIN[0]), "if the cluster uses TLS"),
    ):
        found = shardlift("check", *words, "--to", "opensearch:3.4.0")
        assert (found[0], says in found[2]) == (code, True), found[2]
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", "wrong")
    code, _, err = shardlift("check", url, "--user", LOGIN[0], *ca, "--to", "opensearch:3.4.0")
    assert (code, "check the username and password" in err) == (1, True)
