"""The pass or fail decision for a comparison, based on the finding types that the operator selected."""

from collections.abc import Collection, Iterable

from shardlift.errors import UsageError
from shardlift.messages.formatting import pluralize
from shardlift.model.comparison import APPLICATION, Outcome, Source
from shardlift.model.values import normalize_keyword
from shardlift.model.values.names import format_name_suggestion

_SELECTORS = ("application", *map(str, Source), "scores", "warnings")


def parse_selectors(words: Iterable[str], field: str = "fail_on") -> tuple[str, ...]:
    """Validate and deduplicate finding type selectors. Raise UsageError for an unknown one."""
    selectors = tuple(dict.fromkeys(map(normalize_keyword, words)))
    for selector in selectors:
        if selector not in _SELECTORS:
            remedy = f"{format_name_suggestion(selector, _SELECTORS)}choose from {', '.join(_SELECTORS)}"
            raise UsageError(f"unknown finding type {selector[:40]!r}", field=field, value=selector[:40], remedy=remedy)
    return selectors


def list_gate_failures(selectors: Collection[str], outcome: Outcome) -> list[str]:
    """Return the reasons why the comparison fails, or an empty list if it passes.

    If `selectors` includes no query source, only the application's requests are considered.
    """
    sources = {source for source in Source if source in selectors}
    total = outcome.sum_tallies(sources | APPLICATION if "application" in selectors or not sources else sources)
    counts = {
        "failed or returned different results": total.different,
        "returned different scores": total.rescored * ("scores" in selectors),
        "got a new warning or ran much slower": total.warned * ("warnings" in selectors),
        "could not be compared": total.not_compared,
    }
    failures = [f"{pluralize(count, 'request')} {description}" for description, count in counts.items() if count]
    if outcome.has_startup_failure:
        failures.append("the target did not open all data in the sandbox")
    return failures or ([] if total.compared else ["none of the selected requests ran"])
