"""Grouping of query differences into findings: one per cause, each with an example and a remedy."""

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from shardlift.comparison import privacy
from shardlift.comparison.differences import QueryDifference
from shardlift.comparison.query_results import build_query_path, build_query_request
from shardlift.comparison.shapes import HIDDEN, extract_query_shape, format_query_shape
from shardlift.messages.formatting import format_names
from shardlift.model.comparison import Change, Difference, Example, Query, Source

_NAMES_MAX = 20
_LINES_MAX = 1000
_REQUEST_MAX = 2000
_COMMON_MIN = 3  # the number of queries that must share a score factor for it to be reported
_COMPLEMENT = re.compile(r'"(?:regexp|include|exclude)": [^}]{0,200}~|/[^/"]{0,200}~[^/"]{1,200}/')
_BRACKETED_WORD = re.compile(r"\[(\w{1,40})\]")
_MONTH_NAME = re.compile(r"failed to parse date field .{1,100} with format \[[^\]]{0,60}(?:MMM|E)")
_DATE_REMEDY = "Month and day names depend on Java's locale data. Before the upgrade, switch to a numeric date format."
_DATE_PROCESSOR_REMEDY = (
    'Month and day names depend on the locale. Set it in the date processor, such as "locale": "en".'
)
_REVIEW = "Check the breaking changes for this type of query."
_CHANGE_MESSAGES = {
    Change.FAILS: ("fails", "Fix the cause of this error before the upgrade."),
    Change.WRITE: ("is rejected", "Before the upgrade, change what clients write, or reindex with a new mapping."),
    Change.TOTAL: ("has a different hit count", _REVIEW),
    Change.MATCHES: ("matches different documents", _REVIEW),
    Change.TOKENS: ("produces different tokens", "Searches will miss stored documents. Reindex after the upgrade."),
    Change.ORDER: ("returns a different order", "Check whether your application depends on this order."),
    Change.BUCKETS: ("returns different buckets or values", "Check the reports and dashboards that use them."),
    Change.FORMAT: ("returns different values", "Check whether your application reads or displays them."),
    Change.WARNING: ("gets a new warning", "It still works. Change it before the version that removes it."),
    Change.SLOWER: ("is much slower", "Measure it on a full-size cluster, because the sandbox is small."),
}
_PIPELINE_FAILURE = ("rejects documents", "Fix the pipeline before the upgrade, or these writes will fail.")
_TEMPLATE_FAILURE = ("cannot create an index", "Fix the template before the upgrade, or the next rollover will fail.")
_NEW_INDEX_MESSAGES = {
    Change.MATCHES: (
        "creates a different index",
        "This affects each new index. Before the upgrade, set the values explicitly, or merge the index's templates.",
    ),
    Change.WARNING: (
        "creates an index with different defaults",
        "Check how they affect your application, because each new index gets them.",
    ),
}
_STRUCTURAL_KEYS = frozenset(
    {"query", "size", "from", "aggs", "aggregations", "field", "value", "boost", "_source", "bool"}
)


@dataclass(frozen=True, slots=True)
class _Cause:
    """The cause of a difference. Queries with the same `key` form one finding.

    An empty `title` or `remedy` falls back to the default for the type of change.
    """

    key: tuple[object, ...]
    title: str = ""
    remedy: str = ""


def build_findings(
    differences: Iterable[tuple[Query, QueryDifference]], names: Collection[str]
) -> list[tuple[Difference, Example]]:
    """Return one finding per cause. Those that affect the application come first, sorted by severity."""
    pairs = sorted(differences, key=lambda pair: (list(Source).index(pair[0].source), pair[1].change.rank))
    scoring = _summarize_score_changes([(query, diff) for query, diff in pairs if diff.is_score_change])
    causes = [
        (scoring if diff.is_score_change else _identify_cause(query, diff, names), query, diff) for query, diff in pairs
    ]
    same = {cause.key: key for cause, query, diff in causes if (key := _get_rejection_key(query, diff, names))}
    groups: dict[tuple[object, ...], tuple[_Cause, list[tuple[Query, QueryDifference]]]] = {}
    for cause, query, difference in causes:
        groups.setdefault(same.get(cause.key, cause.key), (cause, []))[1].append((query, difference))
    # Warnings that affect the same queries, such as those for `from` and `to`, share one cause.
    distinct = {
        (group[0][1].change, group[0][1].kind, *(id(query) for query, _ in group)): key
        for key, (_, group) in groups.items()
    }
    findings = [_build_finding(*groups[key], names) for key in distinct.values()]
    return sorted(findings, key=lambda x: (not x[0].affects_application, not x[0].alters_results, x[0].change.rank))


def _identify_cause(query: Query, difference: QueryDifference, names: Collection[str]) -> _Cause:
    change = difference.change
    text = json.dumps([query.body, query.params]) + query.scripts
    if difference.message:
        of_date = change is Change.WRITE and "could not be parsed at index" in difference.message
        remedy = (_DATE_PROCESSOR_REMEDY if query.is_pipeline_simulation else _DATE_REMEDY) * bool(
            of_date or _MONTH_NAME.search(difference.message)
        )
        return _Cause((change, privacy.normalize_error(difference.message, query, names)), remedy=remedy)
    if query.creates_index and change in _NEW_INDEX_MESSAGES:
        message, remedy = _NEW_INDEX_MESSAGES[change]
        return _Cause((change, "template", difference.kind), f"The {query.objects[0]} {message}", remedy)
    if change in {Change.TOTAL, Change.MATCHES, Change.BUCKETS} and (known := _find_match_change_cause(text)):
        return known
    if change is Change.FORMAT and difference.kind == "text":
        return _Cause((change, difference.kind), "Dates or numbers are formatted differently", _DATE_REMEDY)
    return _Cause((change, difference.kind, _describe_query(query, names)))


def _get_rejection_key(query: Query, difference: QueryDifference, names: Collection[str]) -> tuple[str, ...]:
    """Return a key that groups failed generated queries by cause.

    The key consists of the query's label and the keywords in the error message, and is empty if there are no keywords.
    The full message is not used because it varies for the same cause, for example with the number of shards.
    """
    if difference.change is not Change.FAILS or not query.label or query.objects:
        return ()
    words = set(_BRACKETED_WORD.findall(privacy.normalize_error(difference.message, query, names)))
    return (query.label, *sorted(words)) if words else ()


def _summarize_score_changes(group: Sequence[tuple[Query, QueryDifference]]) -> _Cause:
    """Summarize all score differences as a single cause.

    The summary reports only what was observed in the sandbox and predicts nothing, because hits with tied scores may be
    ordered differently in the real cluster.
    """
    factors = Counter(
        difference.kind for _, difference in group if difference.change is Change.SCORES and difference.kind
    )
    parts = ["Some queries now give every hit a score of 1."] * bool(factors.pop("constant", 0))
    common = [factor for factor, queries in factors.most_common(1) if queries >= _COMMON_MIN]
    if reordered := [query for query, difference in group if difference.reordered]:
        lines = [str(line) for line in sorted({query.line for query in reordered if query.line})]
        where = f", including line {format_names(lines)}" * bool(lines)
        parts.append(f"The top hits changed for {len(reordered):,} of these queries{where}.")
    parts.append("Review your top hits, boosts and score thresholds.")
    return _Cause(
        ("scores",), "Scores change" + "".join(f", often by a factor of {x}" for x in common), " ".join(parts)
    )


def _find_match_change_cause(text: str) -> _Cause | None:
    """Return a cause if the query uses a feature that is known to change which documents match."""
    if '"min_score"' in text:
        remedy = "The score scale has changed. Retune or remove min_score."
        return _Cause(("min_score",), "Searches with min_score match different documents", remedy)
    if _COMPLEMENT.search(text):
        remedy = "Where ~ meant the complement, use must_not, or exclude in an aggregation."
        return _Cause(("~",), "Regular expressions with ~ match different documents", remedy)
    if '"terminate_after"' in text:
        remedy = "Do not rely on the total of a search with terminate_after."
        return _Cause(("terminate_after",), "Searches with terminate_after have a different hit count", remedy)
    return None


def _describe_query(query: Query, names: Collection[str]) -> str:
    """Return a short description of the query that contains none of its values."""
    if query.label:
        return query.label
    if query.is_pipeline_simulation:
        return f"the {query.objects[0]}" if query.objects else "an ingest pipeline"
    if called := [label for label in query.objects if label.startswith(("stored script", "search template"))]:
        return f"a search with the {called[0]}"
    if query.endpoint[0] not in {"_search", "_count"}:
        return "a search with a type in its path"
    keys = [key for key in dict.fromkeys(privacy.iter_json_keys(extract_query_shape(query))) if key not in names]
    parts = [key for key in keys if key not in _STRUCTURAL_KEYS and not key.startswith(HIDDEN)]
    return f"a search with {', '.join(parts[:4])}" if parts else "a search"


def _list_affected_fields(query: Query, difference: QueryDifference, names: Collection[str]) -> list[str]:
    if query.field:
        return [query.field]
    candidates = (
        re.findall(r"field \[([^\[\]]{1,200})\]", difference.message)
        if query.is_write
        else privacy.iter_json_keys(extract_query_shape(query))
    )
    return [name for name in candidates if name in names and name not in _STRUCTURAL_KEYS]


def _build_finding(
    cause: _Cause, group: Sequence[tuple[Query, QueryDifference]], names: Collection[str]
) -> tuple[Difference, Example]:
    query, query_difference = group[0]
    message, remedy = _CHANGE_MESSAGES.get(query_difference.change, ("", ""))
    if query_difference.change.breaks and (query.is_pipeline_simulation or query.creates_index):
        message, remedy = _PIPELINE_FAILURE if query.is_pipeline_simulation else _TEMPLATE_FAILURE
    labels = (member.label for member, _ in group if member.source is Source.GENERATED and not query.objects)
    subject = next(labels, "") or _describe_query(query, names)
    named = subject.split()[0] not in {"a", "an", "the"}  # query DSL keywords are not capitalized
    located = [pair for pair in group if pair[0].source is not Source.GENERATED] or group
    difference = Difference(
        min((diff.change for _, diff in group), key=lambda change: change.rank),
        cause.title or f"{subject if named else subject[0].upper() + subject[1:]} {message}",
        query_difference.old,
        ": ".join(filter(None, (query_difference.new, privacy.mask_values(query_difference.message, query, names)))),
        cause.remedy or remedy,
        format_query_shape(query),
        dict(Counter(member.origin for member, _ in group)),
        tuple(dict.fromkeys(index for member, _ in located for index in member.indices))[:_NAMES_MAX],
        tuple(dict.fromkeys(field for member, its in located for field in _list_affected_fields(member, its, names)))[
            :_NAMES_MAX
        ],
        tuple(sorted({member.line for member, _ in group if member.line}))[:_LINES_MAX],
        tuple(dict.fromkeys(label for member, _ in group for label in member.objects))[:_LINES_MAX],
        dict(Counter(member.source for member, _ in group)),
        query_difference.is_score_change,
    )
    old, new = query_difference.values or (
        query_difference.old,
        ": ".join(filter(None, (query_difference.new, query_difference.message))),
    )
    body = json.dumps(query.body, ensure_ascii=False)[:_REQUEST_MAX]
    return difference, Example(" ".join((build_query_request(query).method, build_query_path(query), body)), old, new)
