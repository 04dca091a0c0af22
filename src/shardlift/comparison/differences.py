"""Detection of differences between two versions' responses to the same query.

Anything that also differs between two runs on the old version is ignored as noise.
"""

import json
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from shardlift.comparison.privacy import describe_value
from shardlift.comparison.query_results import FULL_CONTENT_HITS, QueryResult, SearchHit
from shardlift.messages.formatting import pluralize
from shardlift.model.comparison import Change, Query

_ROUNDING = 1e-5  # scores are 32-bit floats, and a sum depends on the order of addition
_SCORE_TOLERANCE = 0.02
_ESTIMATE_TOLERANCE = 0.1
_ESTIMATES = ("percentiles", "percentile_ranks", "cardinality", "median_absolute_deviation", "boxplot")
_SLOWER_FACTOR = 10
_SLOWER_MS = 250
_SHOWN = 5
_CONTENT = frozenset(Change) - {Change.FAILS, Change.WRITE, Change.WARNING}
_RANKING = frozenset({Change.ORDER, Change.SCORES})
_RESULT_KEYS = frozenset({"key", "key_as_string", "value", "value_as_string", "count", "min", "max", "avg", "sum"})
_MISSING = object()


@dataclass(slots=True)
class VersionResults:
    """The results of all runs of a query on one version.

    `matches`: the return value of `parse_match_summary`.
    `plain_indices`: for the test of a template, the definitions of two indices that were created without it.
    """

    runs: list[QueryResult] = field(default_factory=list)
    matches: tuple[int, float] | None = None
    plain_indices: tuple[str, ...] = ()

    @property
    def fastest_ms(self) -> int | None:
        return min((run.took_ms for run in self.runs if run.is_successful and run.took_ms is not None), default=None)


@dataclass(frozen=True, slots=True)
class QueryDifference:
    """A single difference between the results of a query on two versions.

    `old` and `new` describe the two results without revealing user data.
    `values` holds both descriptions with user data included, if that adds information.
    `message` is the new version's unmasked message.
    `kind` distinguishes different causes of the same type of change.
    `reordered` is true if hits changed position, even if only among tied scores.
    """

    change: Change
    old: str
    new: str
    values: tuple[str, str] | None = None
    message: str = ""
    kind: str = ""
    reordered: bool = False

    @property
    def is_score_change(self) -> bool:
        return self.change is Change.SCORES or (self.change, self.kind) == (Change.ORDER, "score")


@dataclass(slots=True)
class ComparisonCase:
    """One request, the responses of both versions, and their differences."""

    query: Query
    old: VersionResults = field(default_factory=VersionResults)
    new: VersionResults = field(default_factory=VersionResults)
    differences: list[QueryDifference] = field(default_factory=list)


def has_baseline(old: VersionResults) -> bool:
    """Return whether the query ran on the old version and succeeded every time."""
    return bool(old.runs) and all(run.is_successful for run in old.runs)


def compare_results(query: Query, old: VersionResults, new: VersionResults) -> list[QueryDifference]:
    """Return the most severe result difference, the most severe score difference, and each new warning.

    The old results must satisfy `has_baseline`.
    """
    first = old.runs[0]
    known = [run for run in new.runs if run.has_response]
    noise = {difference.change for rerun in old.runs[1:] for difference in _compare_runs(query, first, rerun)}
    if query.volatile or noise & {Change.TOTAL, Change.MATCHES}:
        noise |= _CONTENT
    if noise & _RANKING:
        noise |= _RANKING
    differences = [difference for run in known for difference in _compare_runs(query, first, run)]
    differences += _compare_match_summaries(old.matches, new.matches)
    differences += [difference for run in known for difference in _compare_pipeline_output(old.runs, run)]
    differences = sorted(
        (difference for difference in differences if difference.change not in noise),
        key=lambda difference: difference.change.rank,
    )
    worst = [difference for difference in differences if not difference.is_score_change][:1]
    if not any(difference.change.breaks for difference in worst):
        worst += [difference for difference in differences if difference.is_score_change][:1]
    warnings = {text for run in known if run.is_successful for text in run.warnings}.difference(
        *(x.warnings for x in old.runs)
    )
    warned = [QueryDifference(Change.WARNING, "no such warning", "", message=warning) for warning in sorted(warnings)]
    return [*worst, *warned]


def _compare_pipeline_output(old: Sequence[QueryResult], new: QueryResult) -> Iterator[QueryDifference]:
    """Compare the output of an ingest pipeline, ignoring fields that vary between the old runs, such as timestamps."""
    rows = zip(old[0].documents, old[-1].documents, new.documents, strict=False)
    usable = [
        (first, rerun, output) for first, rerun, output in rows if isinstance(first, dict) and isinstance(rerun, dict)
    ]
    if errors := [output for _, _, output in usable if isinstance(output, str)]:
        yield QueryDifference(
            Change.WRITE, f"accepts {pluralize(len(usable), 'document')}", f"rejects {len(errors)}", message=errors[0]
        )
    noise = {name for first, rerun, _ in usable for name in first | rerun if first.get(name) != rerun.get(name)}
    for first, _, new_output in usable:
        if isinstance(new_output, dict):
            for name in sorted((first.keys() | new_output.keys()) - noise):
                if any(_diff_json(first.get(name), new_output.get(name), name, 0)):
                    yield _build_value_difference(Change.FORMAT, name, first.get(name), new_output.get(name), "output")


def _build_value_difference(change: Change, name: str, before: Any, after: Any, kind: str = "") -> QueryDifference:
    old = describe_value(before)
    new = describe_value(after)
    values = _format_json(before), "nothing" if after is _MISSING else _format_json(after)
    return QueryDifference(
        change, f"{name}: {old}", f"{name}: {'a different value' if old == new else new}", values, kind=kind
    )


def detect_slowdown(old: VersionResults, new: VersionResults, usual_factor: float) -> QueryDifference | None:
    """Return a difference if the query is much slower on the new version, otherwise None.

    The fastest runs of both versions are compared. `usual_factor` is the typical slowdown across all queries. The
    threshold is scaled by it to avoid false positives on a busy host.
    """
    before = old.fastest_ms
    after = new.fastest_ms
    if before is not None and new.runs and not any(run.has_response or run.error or run.too_large for run in new.runs):
        return QueryDifference(Change.SLOWER, f"{before:,} ms", "timed out in the sandbox")
    if before is None or after is None or after - before < _SLOWER_MS * max(usual_factor, 1):
        return None
    if after < max(before, 1) * _SLOWER_FACTOR * max(usual_factor, 1):
        return None
    return QueryDifference(Change.SLOWER, f"{before:,} ms", f"{after:,} ms")


def _compare_runs(query: Query, old: QueryResult, new: QueryResult) -> Iterator[QueryDifference]:
    if new.documents:
        return
    if new.error:
        old_outcome = "succeeds" if old.total is None else _format_total(old)
        yield QueryDifference(
            Change.WRITE if query.is_write else Change.FAILS, old_outcome, f"status {new.status}", message=new.error
        )
        return
    if (old.total, old.exact) != (new.total, new.exact):
        bound = not (old.exact and new.exact) and _can_totals_be_equal(old, new) and _can_totals_be_equal(new, old)
        yield QueryDifference(
            Change.FORMAT if bound else Change.TOTAL, _format_total(old), _format_total(new), kind="total" * bound
        )
    elif old.has_all_hits and {entry.id for entry in old.hits} != {entry.id for entry in new.hits}:
        yield QueryDifference(
            Change.MATCHES,
            _format_total(old),
            "the same number, but different documents",
            (_format_hit_ids(old.hits), _format_hit_ids(new.hits)),
        )
    elif len(old.hits) != len(new.hits):  # such as with `collapse` or `search_after`
        yield QueryDifference(
            Change.MATCHES,
            f"a page of {_format_hit_count(len(old.hits))}",
            f"a page of {_format_hit_count(len(new.hits))}",
        )
    yield from _compare_ranking(query, old.hits, new.hits)
    new_hits = {new_hit.id: new_hit for new_hit in new.hits[:FULL_CONTENT_HITS]}
    for hit in (old_hit for old_hit in old.hits if old_hit.id in new_hits):
        for name, part in hit.content.items():
            for key, before, after in _diff_json(part, new_hits[hit.id].content.get(name), name, 0):
                yield _build_value_difference(
                    Change.FORMAT, key if key == name else f"{name}.{key}", before, after, name
                )
    for name, part in old.parts.items():
        yield from _compare_response_part(query, name, part, new.parts.get(name))


def _can_totals_be_equal(result: QueryResult, other: QueryResult) -> bool:
    return not other.exact or (result.total or 0) <= (other.total or 0)


def _compare_match_summaries(old: tuple[int, float] | None, new: tuple[int, float] | None) -> Iterator[QueryDifference]:
    if old is None or new is None:
        return
    if old[0] != new[0]:
        yield QueryDifference(Change.TOTAL, _format_hit_count(old[0]), _format_hit_count(new[0]))
    elif not math.isclose(old[1], new[1], rel_tol=1e-14):
        yield QueryDifference(Change.MATCHES, _format_hit_count(old[0]), "the same number, but different documents")


def _compare_ranking(query: Query, old: Sequence[SearchHit], new: Sequence[SearchHit]) -> Iterator[QueryDifference]:
    if not old or not new:
        return
    by_score = old[0].sort is None or "_score" in json.dumps([query.body.get("sort"), query.params.get("sort")])
    same_keys = by_score or not any(_diff_json([hit.sort for hit in old], [hit.sort for hit in new], "", 0))
    skips = bool(query.body.get("from") or query.params.get("from") or query.body.get("search_after"))
    if not _has_same_order(old, new, skips=skips):
        moved = sum(hit.id != other.id for hit, other in zip(old, new, strict=False))
        description = f"{moved} of them moved or disappeared"
        kind = "score" if by_score else "sort"
        page = f"the first {pluralize(len(old), 'hit')}"
        yield QueryDifference(
            Change.ORDER, page, description, (_format_hit_ids(old), _format_hit_ids(new)), kind=kind, reordered=True
        )
    elif not same_keys:
        values = _format_json([hit.sort for hit in old[:_SHOWN]]), _format_json([hit.sort for hit in new[:_SHOWN]])
        yield QueryDifference(Change.FORMAT, "sort values", "others", values, kind="sort")
    scores = {hit.id: hit.score for hit in new}
    if scores.keys().isdisjoint(hit.id for hit in old):  # for example, tied hits from a different shard
        scores = {old[0].id: new[0].score}
    pairs = [(hit.score, after) for hit in old if hit.score and (after := scores.get(hit.id))]
    factors = [after / before for before, after in pairs]
    if any(abs(factor - 1) > _SCORE_TOLERANCE for factor in factors):
        constant = all(after == 1 for _, after in pairs)
        common = max(factors) - min(factors) <= _SCORE_TOLERANCE * factors[0]
        kind = "constant" if constant else f"{factors[0]:.2g}" if common else ""
        reordered = [hit.id for hit in old] != [hit.id for hit in new]
        yield QueryDifference(
            Change.SCORES, f"score {pairs[0][0]:.4g}", f"score {pairs[0][1]:.4g}", kind=kind, reordered=reordered
        )


def _has_same_order(old: Sequence[SearchHit], new: Sequence[SearchHit], *, skips: bool) -> bool:
    """Return whether the hits are in the same order, apart from ties.

    A hit at a page boundary may be replaced by a tied hit from outside the page.
    """
    ranks = [0]
    for before, hit in pairwise(old):
        ranks.append(ranks[-1] + any(_diff_json(before.sort or before.score, hit.sort or hit.score, "", 0)))
    rank_of = {hit.id: rank for hit, rank in zip(old, ranks, strict=True)}
    ends = {ranks[-1], *[0] * skips}
    return all(rank_of.get(hit.id, rank if rank in ends else -1) == rank for hit, rank in zip(new, ranks, strict=False))


def _compare_response_part(query: Query, name: str, old: Any, new: Any) -> Iterator[QueryDifference]:
    if name == "tokens":
        before = _extract_tokens(old)
        after = _extract_tokens(new)
        if before != after:
            values = (
                _format_json([token for token in before if token not in after]),
                _format_json([x for x in after if x not in before]),
            )
            yield QueryDifference(
                Change.TOKENS, pluralize(len(before), "token"), f"{len(after)}, with different members", values
            )
        return
    estimated = any(f'"{keyword}"' in json.dumps(query.body) for keyword in _ESTIMATES)
    for key, before, after in _diff_json(old, new, name, _ESTIMATE_TOLERANCE * estimated):
        location = f"{name}, {key}" if key in _RESULT_KEYS else name  # other keys may contain user data
        if key.endswith("_as_string") or after is _MISSING:
            yield _build_value_difference(Change.FORMAT, location, before, after, name if after is _MISSING else "text")
        elif isinstance(before, list | dict) and isinstance(after, list | dict):
            thing = "bucket" if key == "buckets" else "item"
            values = _format_json(before), _format_json(after)
            yield QueryDifference(Change.BUCKETS, pluralize(len(before), thing), pluralize(len(after), thing), values)
        elif key == "doc_count" and isinstance(before, int) and isinstance(after, int):
            yield QueryDifference(Change.BUCKETS, f"a bucket of {_format_documents(before)}", _format_documents(after))
        else:
            yield _build_value_difference(Change.BUCKETS, location, before, after)


def _extract_tokens(part: Any) -> list[tuple[str, int]]:
    return [(token["token"], token["position"]) for token in part or () if isinstance(token, dict)]


def _diff_json(old: Any, new: Any, key: str, tolerance: float) -> Iterator[tuple[str, Any, Any]]:
    """Yield the key and both values for each difference between two JSON values, ignoring added keys.

    `tolerance` is the relative tolerance for approximate values.
    """
    if isinstance(old, Mapping) and isinstance(new, Mapping) and (key != "buckets" or old.keys() == new.keys()):
        spread = max((abs(value) for value in old.values() if isinstance(value, float)), default=0)
        for name, inner in old.items():
            other = new.get(name, _MISSING)
            close = isinstance(inner, float) and isinstance(other, float) and abs(inner - other) <= tolerance * spread
            if not (close or (tolerance and name.endswith("_as_string") and name != "key_as_string")):
                yield from _diff_json(inner, other, name, 0 if name in {"doc_count", "key"} else tolerance)
    elif isinstance(old, list | tuple) and isinstance(new, list | tuple) and len(old) == len(new):
        for inner, other in zip(old, new, strict=True):
            yield from _diff_json(inner, other, key, tolerance)
    elif type(old) in {int, float} and type(new) in {int, float}:
        rounding = _ROUNDING if float in {type(old), type(new)} and key != "key" else 0
        if old != new and not math.isclose(old, new, rel_tol=max(tolerance, rounding), abs_tol=rounding**2):
            yield key, old, new
    elif old != new:
        yield key, old, new


def _format_hit_count(total: int) -> str:
    return f"{total:,} hit{'s' * (total != 1)}"


def _format_total(result: QueryResult) -> str:
    return (
        "no total"
        if result.total is None
        else f"{'' if result.exact else 'at least '}{_format_hit_count(result.total)}"
    )


def _format_hit_ids(hits: Sequence[SearchHit]) -> str:
    return ", ".join(hit.id for hit in hits[: 2 * _SHOWN])


def _format_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)[:300]


def _format_documents(count: int) -> str:
    return "1 document" if count == 1 else f"{count:,} documents"
