"""The rule about log shippers and other write clients that an upgrade is known to break."""

from __future__ import annotations

from collections.abc import Iterator

from shardlift.model import EngineKind, Finding
from shardlift.planning.rules.readiness import OVERRIDE
from shardlift.planning.rules.rule_input import RuleInput, warns
from shardlift.text.readable import release_name, some

_SHIPPERS = ("filebeat", "metricbeat", "auditbeat", "packetbeat", "winlogbeat", "heartbeat", "logstash", "fluent")
_FIRST_WITHOUT_TYPES = {EngineKind.OPENSEARCH: 2, EngineKind.ELASTICSEARCH: 8}
_SWITCHES = "set Suppress_Type_Name On in Fluent Bit, and suppress_type_name true in Fluentd"


def write_clients_supported(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the upgrade is known to break log shippers.

    OpenSearch 2 and Elasticsearch 8 reject bulk requests that contain `_type`. Clients made for Elasticsearch take
    OpenSearch's version number for an ancient one. No API shows what clients send, so the rule warns for every adopted
    cluster on these hops, and lists the indices and templates that point to a shipper.
    """
    seen, target = rule_input.seen, rule_input.image
    templates = [one.path for one in seen.readiness.templates] if seen.readiness else []
    names = (*templates, *(index.name for index in seen.indices))
    signs = [name for name in names if name.rpartition("/")[2].startswith(_SHIPPERS)]
    if not signs and not rule_input.operated:
        return
    evidence = f"shippers use {some(signs)}" if signs else "Shardlift cannot see what your clients send"
    oldest, opensearch = min(seen.nodes, key=lambda node: node.release), target.engine is EngineKind.OPENSEARCH
    beats = f"for Beats 7.12 or older, set the cluster setting {OVERRIDE} to true"
    if oldest.version.major < _FIRST_WITHOUT_TYPES[oldest.engine] and (
        target.version.major >= _FIRST_WITHOUT_TYPES[target.engine]
    ):
        yield warns(
            reason=f"{release_name(target.reference)} rejects bulk requests that contain _type, as many shippers send",
            evidence=evidence,
            remedy=f"before the upgrade, {_SWITCHES}, and remove document_type from Logstash outputs"
            + (f"; {beats}" if opensearch else ""),
        )
    elif opensearch and oldest.engine is EngineKind.ELASTICSEARCH:
        yield warns(
            reason="Beats, Logstash and Elastic's client libraries check the engine, and may refuse OpenSearch",
            evidence=evidence,
            remedy=f"switch them to OpenSearch's clients and its Logstash output; {beats} after the upgrade",
        )
