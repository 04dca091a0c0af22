"""The refusal of a series' write index, and the requests after which it can be rebuilt."""

import json
from collections.abc import Iterator
from typing import Any

from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import IndexBody
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.definitions import PIPELINE_SETTINGS
from shardlift.planning.reindex.series import Series

_DEFINITION_CHARS_MAX = 20_000


def build_series_obstacle(index: IndexBody, series: Series, definition: IndexBody | None) -> CopyObstacle:
    """Return the obstacle. `definition` is that of the index's copy, or None if it is unknown."""
    alias = quote_name(series.alias)
    objection = series.objection if series.is_explicit else "a rollover would move the alias away from these documents"
    return CopyObstacle(
        "it is the write index of a series, whose next index would get the prefix rebuilt- and miss its template",
        f"its alias is {alias}; {series.evidence}, and {objection or 'the index belongs to another series too'}",
        advise(
            "try again after its next regular rollover; or {}",
            join_remedies("; then ", _iter_steps(index, series, definition)),
        ),
    )


def _iter_steps(index: IndexBody, series: Series, definition: IndexBody | None) -> Iterator[str]:
    properties = dict(index.aliases[series.alias])
    if not series.is_explicit:
        action = {"add": {"index": index.name, "alias": series.alias, **properties, "is_write_index": True}}
        yield advise(
            "{}, after which rollovers keep the earlier indices in the alias, so that searches through it find their "
            "documents too",
            request("POST _aliases", body={"actions": [action]}),
        )
        if not series.objection:
            yield "try again, and Shardlift rolls the alias over"
            return
    yield _advise_rollover(index, series, definition)
    if series.loses_properties and series.has_date_math:
        yield "give the alias its filter and routing again"
    elif series.loses_properties:
        actions = [
            {"add": {"index": name, "alias": series.alias, **properties, "is_write_index": name != index.name}}
            for name in (index.name, series.next_name)
        ]
        yield advise("{}, which restores its filter and routing", request("POST _aliases", body={"actions": actions}))


def _advise_rollover(index: IndexBody, series: Series, definition: IndexBody | None) -> str:
    body: dict[str, Any] = {}
    effect = "which sends new writes to the next index, where an update by ID does not find an earlier document"
    if not series.has_template:
        if definition is None or len(json.dumps(definition.mappings)) > _DEFINITION_CHARS_MAX:
            return f"create an index template for {quote_name(series.next_name)}, and roll the alias over, {effect}"
        deferred = {key: index.settings[key] for key in (*PIPELINE_SETTINGS, ILM_POLICY) if key in index.settings}
        body = {"settings": {**definition.settings, **deferred}, "mappings": definition.mappings}
    if series.missing_aliases:
        body["aliases"] = {alias: index.aliases[alias] for alias in series.missing_aliases}
    if series.derives_name:
        rollover = request("POST {}/_rollover", series.alias, body=body or None)
    else:
        rollover = request("POST {}/_rollover/{}", series.alias, series.next_name, body=body or None)
    return advise("{}, {}", rollover, effect)
