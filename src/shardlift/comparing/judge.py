"""Detection of differences between two versions' responses to the same query.

Anything that also differs between two runs on the old version is ignored as noise.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from shardlift.comparing.answers import WHOLE_HITS, Answer, Hit
from shardlift.comparing.privacy import describe
from shardlift.model.comparison import Change, Query
from shardlift.text.readable import counted

_ROUNDING = 1e-5  # scores are 32-bit floats, and a sum depends on the order of addition
_SCORE_SHARE, _ESTIMATE_SHARE = 0.02, 0.1
_ESTIMATES = ("percentiles", "percentile_ranks", "cardinality", "median_absolute_deviation", "boxplot")
_SLOWER_FACTOR, _SLOWER_MS = 10, 250
_SHOWN = 5
_CONTENT = frozenset(Change) - {Change.FAILS, Change.WRITE, Change.WARNING}
_RANKING = frozenset({Change.ORDER, Change.SCORES})
_RESULT_KEYS = frozenset({"key", "key_as_string", "value", "value_as_string", "count", "min", "max", "avg", "sum"})
_MISSING = object()


@dataclass(slots=True)
class Answers:
    """The results of all runs of a query on one version. `matches` is the return value of `matches_in`."""

    runs: list[Answer] = field(default_factory=list)
    matches: tuple[int, float] | None = None

    @property
    def least_ms(self) -> int | None:
        return min((one.took_ms for one in self.runs if one.good and one.took_ms is not None), default=None)


@dataclass(frozen=True, slots=True)
class Seen:
    """A single difference between the results of a query on two versions.

    `old`, `new`: descriptions that contain no user data.
    `values`: the same with user data, if that adds information.
    `said`: the new engine's unmasked message.
    `kind`: distinguishes different causes of the same change.
    `reordered`: whether hits changed position, possibly only among tied scores.
    """

    change: Change
    old: str
    new: str
    values: tuple[str, str] | None = None
    said: str = ""
    kind: str = ""
    reordered: bool = False

    @property
    def scoring(self) -> bool:
        return self.change is Change.SCORES or (self.change, self.kind) == (Change.ORDER, "score")


@dataclass(slots=True)
class Case:
    """One request, the responses of both versions, and their differences."""

    query: Query
    old: Answers = field(default_factory=Answers)
    new: Answers = field(default_factory=Answers)
    seen: list[Seen] = field(default_factory=list)


def comparable(old: Answers) -> bool:
    """Return whether the query ran on the old version and succeeded every time."""
    return bool(old.runs) and all(one.good for one in old.runs)


def judged(query: Query, old: Answers, new: Answers) -> list[Seen]:
    """Return the most severe result difference, the most severe score difference, and each new warning.

    The old results must satisfy `comparable`.
    """
    first, known = old.runs[0], [one for one in new.runs if one.known]
    noise = {seen.change for again in old.runs[1:] for seen in _differences(query, first, again)}
    if query.volatile or noise & {Change.TOTAL, Change.MATCHES}:
        noise |= _CONTENT
    if noise & _RANKING:
        noise |= _RANKING
    found = [seen for one in known for seen in _differences(query, first, one)]
    found += _other_matches(old.matches, new.matches)
    found += [seen for one in known for seen in _other_documents(old.runs, one)]
    found = sorted((one for one in found if one.change not in noise), key=lambda one: one.change.rank)
    worst = [one for one in found if not one.scoring][:1]
    if not any(one.change.breaks for one in worst):
        worst += [one for one in found if one.scoring][:1]
    warnings = {text for one in known if one.good for text in one.warnings}.difference(*(x.warnings for x in old.runs))
    warned = [Seen(Change.WARNING, "no such warning", "", said=one) for one in sorted(warnings)]
    return [*worst, *warned]


def _other_documents(old: Sequence[Answer], new: Answer) -> Iterator[Seen]:
    """Compare the output of an ingest pipeline, ignoring fields that vary between the old runs, such as timestamps."""
    rows = zip(old[0].documents, old[-1].documents, new.documents, strict=False)
    usable = [(first, again, one) for first, again, one in rows if isinstance(first, dict) and isinstance(again, dict)]
    if errors := [one for _, _, one in usable if isinstance(one, str)]:
        yield Seen(
            Change.WRITE, f"accepts {counted(len(usable), 'document')}", f"rejects {len(errors)}", said=errors[0]
        )
    noise = {name for first, again, _ in usable for name in first | again if first.get(name) != again.get(name)}
    for first, _, one in usable:
        if isinstance(one, dict):
            for name in sorted((first.keys() | one.keys()) - noise):
                if any(_changed(first.get(name), one.get(name), name, 0)):
                    yield _other_value(Change.FORMAT, name, first.get(name), one.get(name), "output")


def _other_value(change: Change, name: str, before: Any, after: Any, kind: str = "") -> Seen:
    old, new = describe(before), describe(after)
    values = _json(before), "nothing" if after is _MISSING else _json(after)
    return Seen(change, f"{name}: {old}", f"{name}: {'a different value' if old == new else new}", values, kind=kind)


def slower(old: Answers, new: Answers, usual_factor: float) -> Seen | None:
    """Return a difference if even the fastest run on the new version is much slower.

    `usual_factor` is the slowdown of most queries. It raises the threshold on a busy host.
    """
    before, after = old.least_ms, new.least_ms
    if before is not None and new.runs and not any(one.known or one.error or one.too_large for one in new.runs):
        return Seen(Change.SLOWER, f"{before:,} ms", "timed out in the sandbox")
    if before is None or after is None or after - before < _SLOWER_MS * max(usual_factor, 1):
        return None
    if after < max(before, 1) * _SLOWER_FACTOR * max(usual_factor, 1):
        return None
    return Seen(Change.SLOWER, f"{before:,} ms", f"{after:,} ms")


def _differences(query: Query, old: Answer, new: Answer) -> Iterator[Seen]:
    if new.documents:
        return
    if new.error:
        fine = "succeeds" if old.total is None else _hits(old)
        yield Seen(Change.WRITE if query.writes else Change.FAILS, fine, f"status {new.status}", said=new.error)
        return
    if (old.total, old.exact) != (new.total, new.exact):
        bound = not (old.exact and new.exact) and _may_be_equal(old, new) and _may_be_equal(new, old)
        yield Seen(Change.FORMAT if bound else Change.TOTAL, _hits(old), _hits(new), kind="total" * bound)
    elif old.has_all_hits and {one.id for one in old.hits} != {one.id for one in new.hits}:
        yield Seen(
            Change.MATCHES, _hits(old), "the same number, but different documents", (_ids(old.hits), _ids(new.hits))
        )
    elif len(old.hits) != len(new.hits):  # such as with `collapse` or `search_after`
        yield Seen(Change.MATCHES, f"a page of {_count(len(old.hits))}", f"a page of {_count(len(new.hits))}")
    yield from _ranking(query, old.hits, new.hits)
    again = {one.id: one for one in new.hits[:WHOLE_HITS]}
    for hit in (one for one in old.hits if one.id in again):
        for name, part in hit.content.items():
            for key, before, after in _changed(part, again[hit.id].content.get(name), name, 0):
                yield _other_value(Change.FORMAT, key if key == name else f"{name}.{key}", before, after, name)
    for name, part in old.parts.items():
        yield from _other_part(query, name, part, new.parts.get(name))


def _may_be_equal(one: Answer, other: Answer) -> bool:
    return not other.exact or (one.total or 0) <= (other.total or 0)


def _other_matches(old: tuple[int, float] | None, new: tuple[int, float] | None) -> Iterator[Seen]:
    if old is None or new is None:
        return
    if old[0] != new[0]:
        yield Seen(Change.TOTAL, _count(old[0]), _count(new[0]))
    elif not math.isclose(old[1], new[1], rel_tol=1e-14):
        yield Seen(Change.MATCHES, _count(old[0]), "the same number, but different documents")


def _ranking(query: Query, old: Sequence[Hit], new: Sequence[Hit]) -> Iterator[Seen]:
    if not old or not new:
        return
    by_score = old[0].sort is None or "_score" in json.dumps([query.body.get("sort"), query.params.get("sort")])
    same_keys = by_score or not any(_changed([one.sort for one in old], [one.sort for one in new], "", 0))
    skips = bool(query.body.get("from") or query.params.get("from") or query.body.get("search_after"))
    if not _same_order(old, new, skips=skips):
        moved = sum(one.id != other.id for one, other in zip(old, new, strict=False))
        said = f"{moved} of them moved or disappeared"
        kind = "score" if by_score else "sort"
        page = f"the first {counted(len(old), 'hit')}"
        yield Seen(Change.ORDER, page, said, (_ids(old), _ids(new)), kind=kind, reordered=True)
    elif not same_keys:
        values = _json([one.sort for one in old[:_SHOWN]]), _json([one.sort for one in new[:_SHOWN]])
        yield Seen(Change.FORMAT, "sort values", "others", values, kind="sort")
    scores = {one.id: one.score for one in new}
    if scores.keys().isdisjoint(one.id for one in old):  # for example, tied hits from a different shard
        scores = {old[0].id: new[0].score}
    pairs = [(one.score, after) for one in old if one.score and (after := scores.get(one.id))]
    factors = [after / before for before, after in pairs]
    if any(abs(one - 1) > _SCORE_SHARE for one in factors):
        constant = all(after == 1 for _, after in pairs)
        common = max(factors) - min(factors) <= _SCORE_SHARE * factors[0]
        kind = "constant" if constant else f"{factors[0]:.2g}" if common else ""
        reordered = [one.id for one in old] != [one.id for one in new]
        yield Seen(
            Change.SCORES, f"score {pairs[0][0]:.4g}", f"score {pairs[0][1]:.4g}", kind=kind, reordered=reordered
        )


def _same_order(old: Sequence[Hit], new: Sequence[Hit], *, skips: bool) -> bool:
    """Return whether the hits are in the same order, apart from ties.

    A hit at a page boundary may be replaced by a tied hit from outside the page.
    """
    ranks = [0]
    for before, hit in pairwise(old):
        ranks.append(ranks[-1] + any(_changed(before.sort or before.score, hit.sort or hit.score, "", 0)))
    rank_of = {hit.id: rank for hit, rank in zip(old, ranks, strict=True)}
    ends = {ranks[-1], *[0] * skips}
    return all(rank_of.get(hit.id, rank if rank in ends else -1) == rank for hit, rank in zip(new, ranks, strict=False))


def _other_part(query: Query, name: str, old: Any, new: Any) -> Iterator[Seen]:
    if name == "tokens":
        before, after = _tokens(old), _tokens(new)
        if before != after:
            values = _json([one for one in before if one not in after]), _json([x for x in after if x not in before])
            yield Seen(Change.TOKENS, counted(len(before), "token"), f"{len(after)}, with different members", values)
        return
    estimated = any(f'"{one}"' in json.dumps(query.body) for one in _ESTIMATES)
    for key, before, after in _changed(old, new, name, _ESTIMATE_SHARE * estimated):
        place = f"{name}, {key}" if key in _RESULT_KEYS else name  # other keys may contain user data
        if key.endswith("_as_string") or after is _MISSING:
            yield _other_value(Change.FORMAT, place, before, after, name if after is _MISSING else "text")
        elif isinstance(before, list | dict) and isinstance(after, list | dict):
            thing = "bucket" if key == "buckets" else "item"
            values = _json(before), _json(after)
            yield Seen(Change.BUCKETS, counted(len(before), thing), counted(len(after), thing), values)
        elif key == "doc_count" and isinstance(before, int) and isinstance(after, int):
            yield Seen(Change.BUCKETS, f"a bucket of {before:,} documents", f"{after:,} documents")
        else:
            yield _other_value(Change.BUCKETS, place, before, after)


def _tokens(part: Any) -> list[tuple[str, int]]:
    return [(one["token"], one["position"]) for one in part or () if isinstance(one, dict)]


def _changed(old: Any, new: Any, key: str, share: float) -> Iterator[tuple[str, Any, Any]]:
    """Yield the key and both values for each difference between two JSON values, ignoring added keys.

    `share` is the relative tolerance for approximate values.
    """
    if isinstance(old, Mapping) and isinstance(new, Mapping) and (key != "buckets" or old.keys() == new.keys()):
        spread = max((abs(one) for one in old.values() if isinstance(one, float)), default=0)
        for name, inner in old.items():
            other = new.get(name, _MISSING)
            close = isinstance(inner, float) and isinstance(other, float) and abs(inner - other) <= share * spread
            if not (close or (share and name.endswith("_as_string") and name != "key_as_string")):
                yield from _changed(inner, other, name, 0 if name in {"doc_count", "key"} else share)
    elif isinstance(old, list | tuple) and isinstance(new, list | tuple) and len(old) == len(new):
        for inner, other in zip(old, new, strict=True):
            yield from _changed(inner, other, key, share)
    elif type(old) in {int, float} and type(new) in {int, float}:
        rounding = _ROUNDING if float in {type(old), type(new)} and key != "key" else 0
        if old != new and not math.isclose(old, new, rel_tol=max(share, rounding), abs_tol=rounding**2):
            yield key, old, new
    elif old != new:
        yield key, old, new


def _count(total: int) -> str:
    return f"{total:,} hit{'s' * (total != 1)}"


def _hits(answer: Answer) -> str:
    return "no total" if answer.total is None else f"{'' if answer.exact else 'at least '}{_count(answer.total)}"


def _ids(hits: Sequence[Hit]) -> str:
    return ", ".join(one.id for one in hits[: 2 * _SHOWN])


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)[:300]
