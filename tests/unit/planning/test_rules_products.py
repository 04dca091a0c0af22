"""Tests for the Wazuh and Graylog compatibility warnings."""

from dataclasses import replace

import pytest

from shardlift.model import EngineKind, ObservedTemplate, Readiness, Severity, TaskKind, Version
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import NAMES, NEW, make_observed_index, make_observed_node, make_rule_input

WAZUH = "/usr/share/wazuh-indexer"
DATA_NODE = "/usr/share/graylog-datanode/dist/opensearch-2.19.4-linux-x64"


def get_product_warnings(running: str, target: str, *indices: str, home: str = "", **more: object) -> list[str]:
    """Return the product compatibility warnings. Major versions of 6 and above are treated as Elasticsearch."""
    old, new = (
        EngineKind.ELASTICSEARCH if int(version[0]) >= 6 else EngineKind.OPENSEARCH for version in (running, target)
    )
    nodes = tuple(make_observed_node(name, running, engine=old, home=home) for name in NAMES)
    image = replace(NEW, engine=new, version=Version.parse(target))
    inputs = make_rule_input(
        nodes=nodes, image=image, indices=(make_observed_index(), *map(make_observed_index, indices)), **more
    )
    findings = [finding for finding in check_plan(inputs) if finding.rule in {"wazuh_supported", "graylog_supported"}]
    assert all(finding.severity is Severity.WARN for finding in findings)
    return [f"{finding.reason}; {finding.remedy}" for finding in findings]


@pytest.mark.parametrize(
    ("running", "target", "home", "name", "words"),
    [
        ("2.19.4", "2.19.5", WAZUH, "books-2", "next wazuh-indexer release contains opensearch:2.19.5"),
        ("2.19.4", "3.4.0", WAZUH, "wazuh-alerts-4.x-2026.01.01", "install Wazuh 5 as a new cluster"),
        ("3.3.2", "3.4.0", WAZUH, "books-2", "server and dashboard to the same version"),
        ("2.19.4", "3.4.0", "", "wazuh-alerts-4.x-2026.01.01", "supports only its own indexer"),
        ("2.19.4", "2.19.5", DATA_NODE, "graylog_0", "next graylog-datanode release contains opensearch:2.19.5"),
        ("2.19.4", "3.4.0", "", "graylog_0", "Graylog 7.0 and older do not start with it"),
        ("2.15.0", "2.19.4", "", "gl-events_3", "only some of its releases support opensearch:2.19.4"),
        ("7.10.2", "7.17.29", "", "graylog_12", "no Elasticsearch after 7.10.2"),
    ],
)
def test_warning_cites_vendor_compatibility_requirements(
    running: str, target: str, home: str, name: str, words: str
) -> None:
    (text,) = get_product_warnings(running, target, name, home=home)
    assert words in text
    assert "https://" in text


def test_graylog_is_detected_by_index_template() -> None:
    readiness = Readiness(
        (ObservedTemplate("_template/graylog-internal", {"index.analysis.analyzer.x.filter": "lowercase"}),)
    )
    assert "compatibility_matrix" in get_product_warnings("2.19.4", "3.4.0", readiness=readiness)[0]


def test_vendor_warning_is_omitted_for_unrelated_clusters_patch_upgrades_and_restarts() -> None:
    assert not get_product_warnings(
        "2.19.4", "3.4.0", "graylog_export", "my-wazuh-alerts-1", home="/usr/share/opensearch"
    )
    assert not get_product_warnings("2.19.4", "2.19.5", "graylog_0", "wazuh-alerts-4.x-2026.01.01")
    assert not get_product_warnings(
        "2.19.4", "2.19.4", home=WAZUH, kind=TaskKind.REBOOTING, selected_nodes=frozenset(NAMES)
    )
