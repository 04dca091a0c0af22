"""Rules about products such as Wazuh and Graylog, which use the cluster and support only certain engine versions."""

import re
from collections.abc import Iterator

from shardlift.messages.formatting import format_names
from shardlift.model import EngineKind, Finding, Image, Version
from shardlift.planning.rules.readiness import is_release_change
from shardlift.planning.rules.rule_input import RuleInput, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_readiness_data, rule
from shardlift.releases.packages import DATA_NODE, WAZUH, Product, detect_product

_OPENSEARCH_3 = Version(3, 0, 0)
_WAZUH_INDEX = "wazuh-alerts-"
_WAZUH_VERSIONS = "https://documentation.wazuh.com/current/upgrade-guide/index.html"
# Operators may rename the default template and its indices, but rarely the event indices.
_GRAYLOG_TEMPLATE = "_template/graylog-internal"
_GRAYLOG_INDEX = re.compile(r"(graylog|gl-events|gl-system-events)_\d+")
_GRAYLOG_VERSIONS = "https://go2docs.graylog.org/current/downloading_and_installing_graylog/compatibility_matrix.htm"
_GRAYLOG_ELASTICSEARCH = Version(7, 10, 2)


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=is_release_change, verified_if=has_readiness_data)
def wazuh_supported(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the nodes are Wazuh indexers, or if Wazuh writes to the cluster and the major version changes.

    Each indexer release contains one OpenSearch release, and the Wazuh server, indexer and dashboard must have the same
    version. There is no upgrade from Wazuh 4 to 5, which contains OpenSearch 3. See `shardlift docs
    clusters#wazuh-and-graylog`.
    """
    observation = rule_input.observation
    target = rule_input.image
    indexers = [node for node in observation.nodes if detect_product(node.home) is WAZUH]
    alerts = [index.name for index in observation.indices if index.name.startswith(_WAZUH_INDEX)]
    if any(node.version < _OPENSEARCH_3 <= target.version for node in indexers):
        yield warns(
            reason=f"Wazuh has no upgrade to {target.reference}: the Wazuh 5 package cannot replace Wazuh 4",
            evidence=f"{format_names([node.name for node in indexers])} run from {indexers[0].home}",
            remedy="choose the OpenSearch version of a newer Wazuh 4 release, or install Wazuh 5 as a new cluster: "
            f"{_WAZUH_VERSIONS}",
        )
    elif indexers:
        yield _warn_about_bundled_engine(rule_input, WAZUH, "server and dashboard")
    elif alerts and any(
        (node.engine, node.version.major) != (target.engine, target.version.major) for node in observation.nodes
    ):
        yield warns(
            reason="Wazuh uses this cluster, and officially supports only its own indexer",
            evidence=format_names(alerts),
            remedy=f"first test the Wazuh server, Filebeat and the dashboard with {target.reference}: "
            f"{_WAZUH_VERSIONS}",
        )


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=is_release_change, verified_if=has_readiness_data)
def graylog_supported(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the nodes are Graylog Data Nodes, or if Graylog uses the cluster and the minor version changes.

    Each Graylog release supports only the versions in its compatibility matrix, and no Elasticsearch after 7.10.2.
    Graylog 7.0 and earlier do not start with OpenSearch 3. The cluster does not reveal the Graylog version, so the rule
    never blocks.
    """
    observation = rule_input.observation
    target = rule_input.image
    if any(detect_product(node.home) is DATA_NODE for node in observation.nodes):
        yield _warn_about_bundled_engine(rule_input, DATA_NODE, "servers")
        return
    templates = () if observation.readiness is None else observation.readiness.templates
    signs = [template.path for template in templates if template.path == _GRAYLOG_TEMPLATE]
    signs += [index.name for index in observation.indices if _GRAYLOG_INDEX.fullmatch(index.name)]
    line = target.engine, target.version.major, target.version.minor
    if signs and any((node.engine, node.version.major, node.version.minor) != line for node in observation.nodes):
        yield warns(
            reason=f"Graylog uses this cluster, and {_describe_graylog_support(target)}",
            evidence=format_names(signs),
            remedy=f"choose a version that the compatibility matrix lists for your Graylog: {_GRAYLOG_VERSIONS}",
        )


def _describe_graylog_support(target: Image) -> str:
    """Describe Graylog's support for the target version, based on its `ElasticsearchVersionValidator`."""
    if target.engine is EngineKind.ELASTICSEARCH and target.version > _GRAYLOG_ELASTICSEARCH:
        return f"it supports no Elasticsearch after {_GRAYLOG_ELASTICSEARCH}"
    if target.engine is EngineKind.OPENSEARCH and target.version >= _OPENSEARCH_3:
        return "it may not support OpenSearch 3: Graylog 7.0 and older do not start with it"
    return f"only some of its releases support {target.reference}"


def _warn_about_bundled_engine(rule_input: RuleInput, product: Product, others: str) -> Finding:
    nodes = [node for node in rule_input.observation.nodes if detect_product(node.home) is product]
    return warns(
        reason=f"the engine is part of {product.name}, and {product.vendor} supports only the bundled version",
        evidence=f"{format_names([node.name for node in nodes])} run from {nodes[0].home}",
        remedy=f"make sure that your next {product.package} release contains {rule_input.image.reference}, and "
        f"upgrade the {product.vendor} {others} to the same version: {product.guide}",
    )
