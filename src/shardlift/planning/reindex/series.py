"""Keeps a rollover series on its names and its template.

The engine derives the next name of a series from its write index, so a rebuilt write index would lead the series to
`rebuilt-8-orders-000003`. An index must therefore stop being the write index before its rebuild. Shardlift rolls it
over only if that does what the next regular rollover would do. Source: `MetadataRolloverService`.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import Finding, IndexBody
from shardlift.model.cluster_objects import ILM_POLICY, ROLLOVER_ALIAS, ClusterObjects, IndexLinks
from shardlift.model.lifecycle import is_named_after
from shardlift.model.rebuilt_names import get_original_name, is_rebuilt_name
from shardlift.planning.lifecycle_dates import has_rollover_ahead
from shardlift.planning.reindex.templates import MatchingTemplate, find_templates
from shardlift.planning.rules.rule_input import warns

_ENGINE_COUNTER = re.compile(r"0\d{5}")
_COUNTER_MAX = 2**31 - 2
_DIGITS = re.compile(r"\d+")
_DATE_MATH = re.compile(r"\{.{0,255}\}")
_LOST_PROPERTIES = ("filter", "index_routing", "search_routing")


@dataclass(frozen=True, slots=True)
class Series:
    """An alias that is evidently rolled over, and what a rollover of its write index would do.

    `evidence`: why it counts as a series.
    `is_explicit`: the alias has `is_write_index: true`. Otherwise a rollover removes it from the index.
    `next_name`: the name that continues the series. With `has_date_math`, the engine puts today's date into it.
    `derives_name`: the engine arrives at that name by itself.
    `has_template`: a template of its own defines the next index.
    `missing_aliases`: the other aliases of the series that the template does not add.
    `loses_properties`: the alias has a filter or routing, which a rollover may drop.
    `objection`: why Shardlift does not roll it over even if it is explicit, or empty.
    """

    alias: str
    evidence: str
    is_explicit: bool
    next_name: str
    has_date_math: bool
    derives_name: bool
    has_template: bool
    missing_aliases: tuple[str, ...]
    loses_properties: bool
    objection: str


@dataclass(frozen=True, slots=True)
class SeriesDecision:
    """What must happen before an index is rebuilt. At most one field is set.

    `rollover`: the alias or data stream to roll over.
    `refusal`: a series that an operator must roll over.
    `unclear_alias`: an alias that may or may not be a series.
    """

    rollover: str | None = None
    refusal: Series | None = None
    unclear_alias: str | None = None


class SeriesCheck:
    """Decides on the write indices of a cluster.

    The engine records a rollover in the index that it replaces as the write index, and a rebuild loses that record.
    Before a job starts, the names of rebuilt indices stand in for it. A job passes the aliases that it was asked to
    roll over as `planned` instead, because its own rebuilds must not change its decisions.
    """

    def __init__(self, objects: ClusterObjects, planned: Collection[str] | None = None) -> None:
        self._objects = objects
        self._members = objects.group_by_alias()
        self._rolled_over = {
            *(planned or ()),
            *(alias for links in objects.indices.values() for alias in links.rolled_over_aliases),
        }
        rebuilt = filter(is_rebuilt_name, objects.indices) if planned is None else ()
        self._rebuilt_positions = {_find_position(name): name for name in rebuilt}

    def decide(self, index: IndexBody) -> SeriesDecision:
        if index.data_stream is not None:
            is_write_index = self._objects.data_streams.get(index.data_stream, ())[-1:] == (index.name,)
            return SeriesDecision(rollover=index.data_stream if is_write_index else None)
        aliases = [alias for alias in index.aliases if self._is_write_index(index, alias)]
        found = [
            self._describe(index, alias, evidence)
            for alias in aliases
            if (evidence := self._find_evidence(index, alias))
        ]
        if len(found) == 1 and found[0].is_explicit and not found[0].objection:
            return SeriesDecision(rollover=found[0].alias)
        if found:
            return SeriesDecision(refusal=found[0])
        is_numbered = _split_counter(index.name)[1] != ""
        return SeriesDecision(unclear_alias=aliases[0] if aliases and is_numbered else None)

    def _is_write_index(self, index: IndexBody, alias: str) -> bool:
        if alias == get_original_name(index.name):  # an earlier rebuild has added it
            return False
        if is_named_after(index.name, alias) and _ENGINE_COUNTER.fullmatch(_split_counter(alias)[1]):
            return False  # ILM has given it the name of the index that it has replaced, as after a shrink
        is_alone = self._members.get(alias, {}).keys() <= {index.name}
        return index.aliases[alias].get("is_write_index", is_alone) is True

    def _find_evidence(self, index: IndexBody, alias: str) -> str:
        if self._has_policy(index, alias):
            return "a lifecycle policy rolls it over"
        if self._was_rolled_over(index, alias):
            return "it has been rolled over before"
        is_explicit = "is_write_index" in index.aliases[alias]
        has_counter = _ENGINE_COUNTER.fullmatch(_split_counter(index.name)[1])
        return "the index name has a rollover counter" if is_explicit and has_counter else ""

    def _has_policy(self, index: IndexBody, alias: str) -> bool:
        keys = {key for key, value in index.settings.items() if key.endswith(".rollover_alias") and value == alias}
        if keys - {ROLLOVER_ALIAS}:  # ISM's, which keeps its assignments elsewhere
            return True
        if not (keys and (name := index.settings.get(ILM_POLICY))):
            return False
        links = self._objects.indices.get(index.name, IndexLinks(index.settings))
        return has_rollover_ahead(links, self._objects.get_ilm_policy(name))

    def _was_rolled_over(self, index: IndexBody, alias: str) -> bool:
        if alias in self._rolled_over:
            return True
        stem, number = _find_position(index.name)
        has_counter = _ENGINE_COUNTER.fullmatch(_split_counter(index.name)[1]) is not None
        return has_counter and (stem, number - 1) in self._rebuilt_positions

    def _describe(self, index: IndexBody, alias: str, evidence: str) -> Series:
        stem, counter = _split_counter(get_original_name(index.name))
        derived_number = number = int(counter or 0) + 1
        while f"{stem}-{number:06}" in self._objects.indices or f"{stem}-{number:06}" in self._members:
            number += 1
        next_name = f"{stem}-{number:06}"
        provided = str(index.settings.get("index.provided_name", ""))
        has_date_math = provided.startswith("<")
        # A template must match whatever the date will be.
        matched_name = _DATE_MATH.sub("0", provided.strip("<>")) if has_date_math else next_name
        templates = [entry for entry in find_templates(self._objects, matched_name) if not entry.is_catch_all]
        derives_name = bool(counter) and not is_rebuilt_name(index.name) and (has_date_math or number == derived_number)
        missing_aliases = tuple(self._iter_missing_aliases(index, alias, templates))
        loses_properties = any(key in index.aliases[alias] for key in _LOST_PROPERTIES)
        if not derives_name:
            objection = "the engine cannot derive its next name"
        elif self._objects.indices.get(index.name, IndexLinks()).rolled_over_ms is not None:
            objection = "the index has been rolled over already"
        elif self._has_policy(index, alias):  # the policy would send the same request
            objection = ""
        elif not templates:
            objection = f"no index template is made for {quote_name(next_name)}"
        elif not self._was_rolled_over(index, alias):
            objection = "Shardlift cannot tell whether anything rolls it over"
        elif missing_aliases:
            objection = f"its template does not add the alias {format_names(missing_aliases)}"
        else:
            objection = "a rollover may drop its filter or routing" if loses_properties else ""
        return Series(
            alias,
            evidence,
            is_explicit="is_write_index" in index.aliases[alias],
            next_name=next_name,
            has_date_math=has_date_math,
            derives_name=derives_name,
            has_template=bool(templates),
            missing_aliases=missing_aliases,
            loses_properties=loses_properties,
            objection=objection,
        )

    def _iter_missing_aliases(
        self, index: IndexBody, alias: str, templates: Collection[MatchingTemplate]
    ) -> Iterator[str]:
        """Yield the aliases that the index shares with its predecessors. Whoever rolls it over must be adding them."""
        stem, _ = _find_position(index.name)
        for other in sorted(index.aliases.keys() - {alias}):
            siblings = self._members.get(other, {}).keys() - {index.name}
            is_shared = any(_find_position(sibling)[0] == stem for sibling in siblings)
            if is_shared and not any(other in template.aliases for template in templates):
                yield other


def warn_about_unclear_series(aliases: Mapping[str, str]) -> Iterator[Finding]:
    """Yield one warning for all numbered indices that may be write indices. `aliases` has the alias of each."""
    if aliases:
        yield warns(
            format_names(list(aliases)),
            reason="if anything rolls over the alias of a numbered index, its next index will have the prefix rebuilt-",
            evidence=format_names([f"{quote_name(alias)} points to {index}" for index, alias in aliases.items()]),
            remedy="nothing is needed if the number is only a version. Otherwise roll the alias over before the "
            "rebuild, so that the next index matches its template",
            rule="index_compatible",
        )


def _split_counter(name: str) -> tuple[str, str]:
    """Split a name into its stem and the number that the engine would increment, which is empty if there is none."""
    stem, dash, counter = name.rpartition("-")
    is_counter = dash and counter.isascii() and counter.isdecimal() and int(counter) <= _COUNTER_MAX
    return (stem, counter) if is_counter else (name, "")


def _find_position(name: str) -> tuple[str, int]:
    """Return what all names of an index's series have in common, also if they have dates, and the index's number."""
    stem, counter = _split_counter(get_original_name(name))
    return _DIGITS.sub("", stem), int(counter or -1)
