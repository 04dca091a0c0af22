"""Tracking of compared and skipped requests, including the reason for each skip."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from shardlift.comparison.differences import ComparisonCase, VersionResults, has_baseline
from shardlift.comparison.index_selection import group_omissions
from shardlift.comparison.privacy import mask_values
from shardlift.comparison.query_results import TOO_LARGE
from shardlift.messages.formatting import format_names
from shardlift.model.comparison import Change, Omission, Origin, Query, Source, Tally

_VOLATILE = "it depends on the time or on random values, so only its status and warnings were compared"


@dataclass(slots=True)
class ComparisonTracker:
    """The counts of compared and skipped requests.

    `if_unused` maps the label of a stored object, such as a script or pipeline, to the reason why it could not be
    tested directly. That reason is reported only if none of the compared requests uses the object.
    """

    if_unused: dict[str, str] = field(default_factory=dict)
    compared: Counter[Origin] = field(default_factory=Counter)
    _counts: defaultdict[Source, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    _queries: list[tuple[int, str]] = field(default_factory=list)
    _objects: dict[str, str] = field(default_factory=dict)
    _without_hits: list[int] = field(default_factory=list)
    _used: set[str] = field(default_factory=set)

    def add_cases(self, cases: Iterable[ComparisonCase], names: Collection[str]) -> None:
        for case in cases:
            if not has_baseline(case.old):
                self._add_case_without_baseline(case, _describe_failure(case.query, case.old, "current version", names))
            elif not any(run.has_response for run in case.new.runs):
                self.add_not_compared(case.query, _describe_failure(case.query, case.new, "target", names))
            elif case.differences or not case.query.is_validation_only:
                self._add_compared_case(case)

    def add_not_compared(self, query: Query, reason: str) -> None:
        self.count_not_compared(query.source, 1)
        if query.source is Source.OBJECTS:
            self._objects[query.objects[0]] = reason
        else:
            self._queries.append((query.line, reason))

    def add_failed_objects(self, reasons: Mapping[str, str]) -> None:
        self.count_not_compared(Source.OBJECTS, len(reasons))
        self._objects |= reasons

    def count_not_compared(self, source: Source, count: int) -> None:
        if count:
            self._counts[source]["not_compared"] += count

    @property
    def tallies(self) -> dict[Source, Tally]:
        return {source: Tally(**self._counts[source]) for source in Source if source in self._counts}

    @property
    def omitted_queries(self) -> tuple[Omission, ...]:
        return group_omissions(self._queries)

    @property
    def omitted_objects(self) -> tuple[Omission, ...]:
        unused = {label: reason for label, reason in self.if_unused.items() if label not in self._used}
        return group_omissions((unused | self._objects).items())

    @property
    def notes(self) -> list[str]:
        lines = [str(line) for line in self._without_hits]
        if not lines:
            return []
        return [f"Line {format_names(lines)} matched no document in the sandbox, so only the syntax was tested"]

    def _add_case_without_baseline(self, case: ComparisonCase, reason: str) -> None:
        """Record a query that has no usable result on the current version.

        A generated query may use unsupported syntax or call a stored object incorrectly. If the engine rejects such a
        query, it is ignored instead of being counted as skipped.
        """
        query = case.query
        rejected = any(run.has_response and run.error for run in case.old.runs)
        guessed = query.origin is Origin.MADE and (not query.objects or query.objects[0] in self.if_unused)
        if not (rejected and guessed):
            self.add_not_compared(query, reason)

    def _add_compared_case(self, case: ComparisonCase) -> None:
        query = case.query
        counts = self._counts[case.query.source]
        self.compared[query.origin] += 1
        counts["compared"] += 1
        counts["different"] += any(
            difference.change.alters_results and not difference.is_score_change for difference in case.differences
        )
        counts["rescored"] += any(difference.is_score_change for difference in case.differences)
        counts["warned"] += any(difference.change in {Change.WARNING, Change.SLOWER} for difference in case.differences)
        if query.line and not case.differences and case.old.runs[0].total == 0 and "suggest" not in query.body:
            self._without_hits.append(query.line)
        if not query.is_validation_only:
            self._used.update(query.objects)
            self._queries += [(query.line, _VOLATILE)] * query.volatile


def _describe_failure(query: Query, results: VersionResults, version: str, names: Collection[str]) -> str:
    if any(run.too_large for run in results.runs):
        return TOO_LARGE
    if error := next((run.error for run in results.runs if run.error), ""):
        return f"it failed in the sandbox on the {version}: {mask_values(error, query, names)}"
    return f"it {'timed out' if results.runs else 'did not run'} in the sandbox on the {version}"
