"""The refusal of an index whose date pattern has no java.time equivalent, and the requests that rebuild it manually."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import Remedy, advise, join_remedies
from shardlift.model import WRITE_BLOCK, Finding, IndexBody
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.planning.reindex.date_patterns import translate_joda_format
from shardlift.planning.reindex.index_conversion import find_inexact_date_formats
from shardlift.planning.reindex.indexed_fields import list_indexed_fields
from shardlift.planning.reindex.obstacles import build_rebuild_finding

DATE_REASON = "a Joda date pattern has no exact java.time equivalent, so its dates could change"
_DEFINITION_CHARS_MAX = 20_000


@dataclass(frozen=True, slots=True)
class ManualRebuild:
    """The new index, with the closest java.time patterns, and the settings and aliases that it gets once it is full."""

    definition: IndexBody
    deferred_settings: Mapping[str, Any]
    aliases: Mapping[str, Mapping[str, Any]]


def find_date_obstacle(old: IndexBody, manual: ManualRebuild | None) -> Finding | None:
    """Return a finding if an index from Elasticsearch 6 has such a pattern. The requests need `manual`."""
    if not (inexact := find_inexact_date_formats(old.mappings)):
        return None
    evidence = format_names([f"{quote_name(name)} has the format {quote_name(formats)}" for name, formats in inexact])
    if manual is None:
        remedy = advise(
            "reindex it manually with a java.time pattern, such as {}, and compare the dates before you replace it; "
            "`shardlift docs rebuilds#date-patterns` shows how",
            quote_name(translate_joda_format(inexact[0][1])),
        )
    else:
        remedy = _advise_manual_rebuild(old, manual, [name for name, _ in inexact])
    return build_rebuild_finding(old.name, DATE_REASON, evidence, remedy)


def _advise_manual_rebuild(old: IndexBody, manual: ManualRebuild, names: Collection[str]) -> Remedy:
    new = manual.definition.name
    definition = {"settings": manual.definition.settings, "mappings": manual.definition.mappings}
    creation = request("PUT {}", new, body=definition)
    if len(json.dumps(definition)) > _DEFINITION_CHARS_MAX:
        creation = f"create {quote_name(new)} with the same settings and mappings, but java.time patterns"
    copy = {"source": {"index": old.name}, "dest": {"index": new, "type": "_doc"}}
    statistics, unchecked = _build_date_statistics(old, names)
    comparison = {"size": 0, "aggs": {"indices": {"terms": {"field": "_index"}, "aggs": statistics}}}
    pipelines = {key: value for key, value in manual.deferred_settings.items() if key != ILM_POLICY}
    added = [{"add": {"index": new, "alias": alias, **fields}} for alias, fields in manual.aliases.items()]
    preparation = (
        creation,
        request("PUT {}/_settings", old.name, body={WRITE_BLOCK: True}),
        request("POST _reindex?refresh=true", body=copy),
        *([request("PUT {}/_settings", new, body=pipelines)] if pipelines else ()),
        request("POST {},{}/_search", old.name, new, body=comparison),
    )
    return advise(
        "copy it with the closest pattern, and compare the dates: {}. Only if both indices have the same numbers{}, "
        "{}, which deletes the original{}. If they differ, see `shardlift docs rebuilds#date-patterns`",
        join_remedies(", then ", preparation),
        f", and your queries on {format_names(unchecked)} find the same documents" if unchecked else "",
        request("POST _aliases", body={"actions": [{"remove_index": {"index": old.name}}, *added]}),
        "; then attach its lifecycle policy again" if ILM_POLICY in manual.deferred_settings else "",
    )


def _build_date_statistics(old: IndexBody, names: Collection[str]) -> tuple[dict[str, object], list[str]]:
    """Return an aggregation over all dates of each of these fields, and the fields that do not support one."""
    statistics: dict[str, object] = {}
    unchecked = []
    for field in (field for field in list_indexed_fields(old.mappings) if field.name in names):
        stats = {"stats": {"field": field.name, "format": "strict_date_time"}}
        nested = {"nested": {"path": field.nested_path}, "aggs": {"dates": stats}}
        if field.has_readable_doc_values:
            statistics[f"field-{len(statistics) + 1}"] = nested if field.nested_path else stats
        else:
            unchecked.append(quote_name(field.name))
    return statistics, unchecked
