"""Estimation of how many indices, such as daily or rollover indices, will be created during the upgrade."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from shardlift.messages.formatting import pluralize
from shardlift.model import Finding, Observation, ObservedIndex
from shardlift.planning.rules.rule_input import informs

RULE = "new_indices_due"
_WEEK = timedelta(days=7)
# Indices created on fewer days than this indicate a one-time event: cluster setup, a restore or an index rebuild.
_DAYS_MIN = 3


def warn_about_new_indices(cluster: str, observation: Observation, duration_s: float) -> tuple[Finding, ...]:
    """Return a warning if new indices with replicas are expected within `duration_s`, based on the last seven days."""
    created = [
        at
        for index in observation.indices
        if index.replicas
        for at in _iter_creation_date(index)
        if observation.at - at < _WEEK
    ]
    expected = round(len(created) * duration_s / _WEEK.total_seconds())
    if not expected or len({at.date() for at in created}) < _DAYS_MIN:
        return ()
    return (
        informs(
            cluster,
            reason=f"about {pluralize(expected, 'new index is', 'new indices are')} expected during the upgrade, "
            "and may stay yellow for a while",
            evidence=f"{pluralize(len(created), 'index with replicas was', 'indices with replicas were')} created in "
            "the last 7 days; a replica is never allocated to an older node than its primary, "
            "so it waits until the next node is upgraded",
            remedy="do not restart upgraded nodes during the task, because they may hold the only copy. Shardlift "
            "does not wait for these replicas",
            rule=RULE,
        ),
    )


def _iter_creation_date(index: ObservedIndex) -> Iterator[datetime]:
    date = index.settings.get("index.creation_date", "")
    if date.isdecimal():
        yield datetime.fromtimestamp(int(date) / 1000, UTC)
