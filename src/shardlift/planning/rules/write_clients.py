"""Rules about writes that an upgrade is known to break."""

from __future__ import annotations

import re
from collections.abc import Iterator

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import quote_name, request
from shardlift.model import EngineKind, Finding
from shardlift.planning.rules.readiness import OVERRIDE
from shardlift.planning.rules.rule_input import RuleInput, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_readiness_data, rule

_SHIPPERS = ("filebeat", "metricbeat", "auditbeat", "packetbeat", "winlogbeat", "heartbeat", "logstash", "fluent")
_FIRST_WITHOUT_TYPES = {EngineKind.OPENSEARCH: 2, EngineKind.ELASTICSEARCH: 8}
_SWITCHES = "set Suppress_Type_Name On in Fluent Bit, and suppress_type_name true in Fluentd"
_LAST_WITH_JODA = 6
_BUILT_IN_FORMAT = re.compile("year|week|date|time|hour|epoch", re.IGNORECASE)
_CHANGED_LETTERS = frozenset("YCxZz")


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
    oldest = min(observation.nodes, key=lambda node: node.release)
    opensearch = target.engine is EngineKind.OPENSEARCH
    beats = f"for Beats 7.12 or older, set the cluster setting {OVERRIDE} to true"
    if oldest.version.major < _FIRST_WITHOUT_TYPES[oldest.engine] and (
        target.version.major >= _FIRST_WITHOUT_TYPES[target.engine]
    ):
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


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=has_readiness_data)
def date_formats_compatible(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if an Elasticsearch 6 template has a date pattern whose meaning changes.

    Later versions parse the patterns of new indices with java.time instead of Joda: `Y` becomes the week-based year,
    and `Z` no longer accepts `+01:00`. Existing indices keep working, so the failure appears with the template's next
    index.
    """
    readiness = rule_input.observation.readiness
    target = rule_input.image
    from_6 = any(
        (node.engine, node.version.major) == (EngineKind.ELASTICSEARCH, _LAST_WITH_JODA)
        for node in rule_input.observation.nodes
    )
    if readiness is None or not from_6 or target.version.major == _LAST_WITH_JODA:
        return
    for template, formats in readiness.date_formats.items():
        if changed := [
            date_format
            for date_format in formats
            if _has_incompatible_date_pattern(date_format) and not template.startswith(".")
        ]:
            yield warns(
                quote_name(template),
                reason="a date pattern in this template changes its meaning, so its next index may reject documents",
                evidence=format_names([*map(quote_name, changed)]),
                remedy=f"{request('GET _template/{}', template)}, and store it again with java.time patterns, prefixed "
                "with 8: for example, 8uuuu-MM-dd'T'HH:mm:ssXXX for YYYY-MM-dd'T'HH:mm:ssZ",
            )


def _has_incompatible_date_pattern(formats: str) -> bool:
    """Return whether a date format has a different meaning in java.time than in Joda.

    A leading 8 already selects java.time. Text in single quotes is literal.
    """
    letters = ("".join(pattern.split("'")[::2]) for pattern in formats.split("||"))
    custom = (pattern for pattern in letters if not _BUILT_IN_FORMAT.search(pattern))
    return not formats.startswith("8") and any(_CHANGED_LETTERS.intersection(pattern) for pattern in custom)
