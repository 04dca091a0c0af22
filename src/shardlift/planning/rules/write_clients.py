"""Rules about writes that an upgrade is known to break."""

from collections.abc import Iterator

from shardlift.messages.formatting import format_names, format_release
from shardlift.model import EngineKind, Finding
from shardlift.planning.rules.readiness import OVERRIDE
from shardlift.planning.rules.rule_input import RuleInput, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_readiness_data, rule

_SHIPPERS = ("filebeat", "metricbeat", "auditbeat", "packetbeat", "winlogbeat", "heartbeat", "logstash", "fluent")
_FIRST_WITHOUT_TYPES = {EngineKind.OPENSEARCH: 2, EngineKind.ELASTICSEARCH: 8}
_SWITCHES = "set Suppress_Type_Name On in Fluent Bit, and suppress_type_name true in Fluentd"


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=has_readiness_data)
def write_clients_supported(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the upgrade is known to break log shippers.

    OpenSearch 2 and Elasticsearch 8 reject bulk requests that contain `_type`. Clients built for Elasticsearch mistake
    the OpenSearch version number for a very old one. No API shows what clients send, so the rule warns for every
    adopted cluster on these hops, and lists the indices and templates that suggest a shipper.
    """
    observation = rule_input.observation
    target = rule_input.image
    templates = [template.path for template in observation.readiness.templates] if observation.readiness else []
    names = (*templates, *(index.name for index in observation.indices))
    signs = [name for name in names if name.rpartition("/")[2].startswith(_SHIPPERS)]
    if not signs and not rule_input.has_operator_installation:
        return
    evidence = "Shardlift cannot see what your clients send"
    if signs:
        evidence = f"shippers use {format_names(signs)}"
    elif rule_input.deprecation_logs:
        evidence = "the deprecation log shows only recent requests"
    oldest = observation.oldest_node
    opensearch = target.engine is EngineKind.OPENSEARCH
    beats = f"for Beats 7.12 or older, set the cluster setting {OVERRIDE} to true"
    if removes_types(rule_input):
        yield warns(
            reason=(
                f"{format_release(target.reference)} rejects bulk requests with _type, which log shippers often send"
            ),
            evidence=evidence,
            remedy=f"before the upgrade, {_SWITCHES}, and remove document_type from Logstash outputs"
            + (f"; {beats}" if opensearch else ""),
        )
    elif opensearch and oldest.engine is EngineKind.ELASTICSEARCH:
        yield warns(
            reason="Beats, Logstash and Elastic's client libraries check the engine version, and may reject OpenSearch",
            evidence=evidence,
            remedy=f"switch to the OpenSearch clients and Logstash output; {beats} after the upgrade",
        )


def removes_types(rule_input: RuleInput) -> bool:
    """Return whether the upgrade makes the cluster reject requests with a mapping type."""
    target = rule_input.image
    accepts = any(node.version.major < _FIRST_WITHOUT_TYPES[node.engine] for node in rule_input.observation.nodes)
    return accepts and target.version.major >= _FIRST_WITHOUT_TYPES[target.engine]
