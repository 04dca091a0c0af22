"""From the differences of single queries to findings: one for each cause, with an example and what to do."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from shardlift.comparing import privacy
from shardlift.comparing.answers import path_of
from shardlift.comparing.judge import Seen
from shardlift.model.comparison import Change, Difference, Example, Origin, Query

_NAMES_MAX, _REQUEST_MAX = 20, 2000
_COMMON_MIN = 3  # so many queries make a factor of scores a common one
_COMPLEMENT = re.compile(r'"(?:regexp|include|exclude)": [^}]{0,200}~|/[^/"]{0,200}~[^/"]{1,200}/')
_NAMED = re.compile(r"\[(\w{1,40})\]")
_MONTH_NAME = re.compile(r"failed to parse date field .{1,100} with format \[[^\]]{0,60}(?:MMM|E)")
_OF_DATES = "Names of months and days come from Java. Before the upgrade, reindex with a format that has only numbers."
_LOOK = "Look for this query in your application, and read the breaking changes."
_WORDS = {
    Change.FAILS: ("fails", "Change the query as the engine says, before the upgrade."),
    Change.WRITE: ("is refused", "Before the upgrade, change what clients write, or reindex with another mapping."),
    Change.TOTAL: ("has another total", _LOOK),
    Change.MATCHES: ("finds other documents", _LOOK),
    Change.TOKENS: ("makes other tokens", "Searches then miss stored documents. Reindex right after the upgrade."),
    Change.ORDER: ("has another order", "Look whether your application depends on this order."),
    Change.BUCKETS: ("has other buckets or values", "Look whether reports and dashboards depend on them."),
    Change.FORMAT: ("has another format", "Look whether your application reads or shows this part."),
    Change.SCORES: ("has other scores", "The order stays. Look for limits and boosts that depend on their size."),
    Change.WARNING: ("gets a new warning", "It still works. Change it before the version that removes it."),
    Change.SLOWER: ("is much slower", "Measure it on a cluster of real size: the sandbox is small."),
}
_FRAME = frozenset({"query", "size", "from", "aggs", "aggregations", "field", "value", "boost", "_source", "bool"})


@dataclass(frozen=True, slots=True)
class _Cause:
    """Queries with the same `key` are one finding. Without a `title` and a `remedy`, it has those of its change."""

    key: tuple[object, ...]
    title: str = ""
    remedy: str = ""


def findings(seen: Iterable[tuple[Query, Seen]], names: Collection[str]) -> list[tuple[Difference, Example]]:
    """Return one finding for each cause, the worst first; among equal ones, those of the application's own queries."""
    pairs = sorted(seen, key=lambda pair: (pair[1].change.rank, list(Origin).index(pair[0].origin)))
    factors = Counter(one.kind for _, one in pairs if one.change is Change.SCORES)
    causes = [(_cause(query, one, names, factors), query, one) for query, one in pairs]
    same = {cause.key: key for cause, query, one in causes if (key := _refused_words(query, one, names))}
    groups: dict[tuple[object, ...], tuple[_Cause, list[tuple[Query, Seen]]]] = {}
    for cause, query, one in causes:
        groups.setdefault(same.get(cause.key, cause.key), (cause, []))[1].append((query, one))
    # Two warnings that the same queries get, such as those for `from` and `to`, have one cause.
    distinct = {(group[0][1].change, *(id(query) for query, _ in group)): key for key, (_, group) in groups.items()}
    return [_finding(*groups[key], names) for key in distinct.values()]


def _cause(query: Query, seen: Seen, names: Collection[str], factors: Counter[str]) -> _Cause:
    change, text = seen.change, json.dumps([query.body, query.params])
    if seen.said:
        named_months = _MONTH_NAME.search(seen.said) or (query.writes and "could not be parsed at index" in seen.said)
        return _Cause((change, privacy.cause_of(seen.said, query, names)), remedy=_OF_DATES * bool(named_months))
    if change in {Change.TOTAL, Change.MATCHES, Change.BUCKETS} and (known := _of_matches(text)):
        return known
    if change is Change.SCORES:
        return _of_scores(seen.kind, factors[seen.kind])
    if change is Change.ORDER and seen.kind == "score":
        remedy = "The parts of a query weigh differently now. Look at the top hits, and adjust the boosts."
        return _Cause((change, seen.kind), "Other documents are at the top by score", remedy)
    if change is Change.FORMAT and seen.kind == "text":
        remedy = "Names of months and days come from Java. If clients read them, use a format with numbers."
        return _Cause((change, seen.kind), "Dates or numbers are written in another way", remedy)
    return _Cause((change, seen.kind, _subject(query, names)))


def _refused_words(query: Query, seen: Seen, names: Collection[str]) -> tuple[str, ...]:
    """Return the label of a made query that fails, and its words that the engine names. Empty if it names none.

    An engine refuses one word in several ways, such as for one shard and for many.
    """
    if seen.change is not Change.FAILS or not query.label:
        return ()
    words = set(_NAMED.findall(privacy.cause_of(seen.said, query, names)))
    return (query.label, *sorted(words)) if words else ()


def _of_scores(factor: str, queries: int) -> _Cause:
    if factor == "constant":
        title = "Some queries now give each hit the score 1"
    elif factor and queries >= _COMMON_MIN:
        title = f"Scores change by a common factor of {factor}"
    else:
        title = "Scores change by several factors"
    return _Cause((title,), title)


def _of_matches(text: str) -> _Cause | None:
    """Return the cause if the query has something that is known to change its matches."""
    if '"min_score"' in text:
        remedy = "Scores have another size now. Choose each min_score anew, or do without it."
        return _Cause(("min_score",), "Searches with min_score find other documents", remedy)
    if _COMPLEMENT.search(text):
        remedy = "Where ~ meant the complement, use must_not, or exclude in an aggregation."
        return _Cause(("~",), "Regular expressions with ~ find other documents", remedy)
    if '"terminate_after"' in text:
        remedy = "Do not rely on the total of a search with terminate_after."
        return _Cause(("terminate_after",), "Searches with terminate_after have another total", remedy)
    return None


def _subject(query: Query, names: Collection[str]) -> str:
    """Return what the query is, in a few words without values."""
    if query.label:
        return query.label
    if query.endpoint[0] not in {"_search", "_count"}:
        return "a search with a type in its path"
    words = [one for one in dict.fromkeys(privacy.keys_of(privacy.shape(query, names))) if one not in names]
    parts = [one for one in words if one not in _FRAME and not one.startswith(privacy.HIDDEN)]
    return f"a search with {', '.join(parts[:4])}" if parts else "a search"


def _fields(query: Query, seen: Seen, names: Collection[str]) -> list[str]:
    if query.field:
        return [query.field]
    found = (
        re.findall(r"field \[([^\[\]]{1,200})\]", seen.said)
        if query.writes
        else privacy.keys_of(privacy.shape(query, names))
    )
    return [one for one in found if one in names and one not in _FRAME]


def _finding(cause: _Cause, group: Sequence[tuple[Query, Seen]], names: Collection[str]) -> tuple[Difference, Example]:
    query, seen = group[0]
    words, remedy = _WORDS[seen.change]
    subject = next((one.label for one, _ in group if one.label), "") or _subject(query, names)
    named = subject.split()[0] not in {"a", "the"}  # a word of the query language keeps its spelling
    difference = Difference(
        seen.change,
        cause.title or f"{subject if named else subject[0].upper() + subject[1:]} {words}",
        seen.old,
        ": ".join(filter(None, (seen.new, privacy.masked(seen.said, query, names)))),
        cause.remedy or remedy,
        privacy.shape_text(query, names),
        dict(Counter(one.origin for one, _ in group)),
        tuple(dict.fromkeys(index for one, _ in group for index in one.indices))[:_NAMES_MAX],
        tuple(dict.fromkeys(field for one, its in group for field in _fields(one, its, names)))[:_NAMES_MAX],
        tuple(sorted({one.line for one, _ in group if one.line}))[:_NAMES_MAX],
    )
    old, new = seen.values or (seen.old, ": ".join(filter(None, (seen.new, seen.said))))
    body = json.dumps(query.body, ensure_ascii=False)[:_REQUEST_MAX]
    return difference, Example(" ".join(("PUT" if query.writes else "GET", path_of(query), body)), old, new)
