"""Decides whether a comparison passes, given the findings that the operator has selected."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from shardlift.errors import UsageError
from shardlift.model.comparison import APPLICATION, Outcome, Source
from shardlift.model.values import spelled
from shardlift.model.values.names import did_you_mean
from shardlift.text.readable import counted

_SELECTORS = ("application", *map(str, Source), "scores", "warnings")


def parse_selectors(words: Iterable[str], field: str = "fail_on") -> tuple[str, ...]:
    """Validate and deduplicate finding type selectors. Raise UsageError for an unknown one."""
    selectors = tuple(dict.fromkeys(map(spelled, words)))
    for one in selectors:
        if one not in _SELECTORS:
            remedy = f"{did_you_mean(one, _SELECTORS)}choose from {', '.join(_SELECTORS)}"
            raise UsageError(f"unknown finding type {one[:40]!r}", field=field, value=one[:40], remedy=remedy)
    return selectors


def gate_failures(selectors: Collection[str], outcome: Outcome) -> list[str]:
    """Return the reasons why the comparison fails. If no source is selected, check the application's requests."""
    sources = {one for one in Source if one in selectors}
    total = outcome.total(sources | APPLICATION if "application" in selectors or not sources else sources)
    counts = {
        "failed or returned different results": total.different,
        "returned different scores": total.rescored * ("scores" in selectors),
        "got a new warning or ran much slower": total.warned * ("warnings" in selectors),
        "could not be compared": total.not_compared,
    }
    failures = [f"{counted(count, 'request')} {what}" for what, count in counts.items() if count]
    if outcome.failed_to_start:
        failures.append("the target did not open all data in the sandbox")
    return failures or ([] if total.compared else ["none of the selected requests ran"])
