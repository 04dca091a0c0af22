"""The one-sentence overview of all clusters."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from shardlift.model import Health
from shardlift.summary.data import State
from shardlift.summary.standing import Standing


def headline(standings: Sequence[Standing], *, may_act: bool) -> str:
    """Return a sentence on how many clusters need attention, or otherwise how many have running tasks."""
    states = Counter(one.state for one in standings if not one.is_interrupted)
    total, you = len(standings), "you" if may_act else "an operator"
    urgent = (
        (total - states.total(), "has a task that no process is running", "have tasks that no process is running"),
        (states[State.TROUBLE], "has a problem", "have problems"),
        (states[State.NEEDS_OPERATOR], f"is waiting for {you}", f"are waiting for {you}"),
    )
    calm = (
        (states[State.RUNNING] + states[State.WAITING], "has a running task", "have running tasks"),
        (states[State.UNKNOWN], "has not responded yet", "have not responded yet"),
    )
    returned, keeping = sum(one.has_returned for one in standings), sum(bool(one.cluster.kept) for one in standings)
    to_know = (
        (returned, "was rolled back after a failed upgrade", "were rolled back after a failed upgrade"),
        (keeping, "has rollback data", "have rollback data"),
    )
    for kinds in (urgent, calm, to_know):
        if parts := [(number, one if number == 1 else many) for number, one, many in kinds if number]:
            first = f"{f'{parts[0][0]} of {total} clusters' if total > 1 else 'Your cluster'} {parts[0][1]}"
            return ", and ".join((first, *(f"{number} {words}" for number, words in parts[1:])))
    if total <= 1:
        return "Your cluster needs no action" if total else "No clusters yet"
    newer = states[State.UPGRADABLE]
    return f"None of the {total} clusters needs action{f', and {newer} can be upgraded' if newer else ''}"


def needs_nothing(one: Standing) -> bool:
    """Return whether a cluster is healthy and unremarkable, so that a list can count it instead of showing it."""
    green = one.seen.health is not None and one.seen.health.status is Health.GREEN
    news = one.is_mixed or one.has_returned or one.cluster.kept is not None
    return one.state in {State.UPGRADABLE, State.OK} and green and not news


def counted(quiet: Sequence[Standing], *, more: bool) -> str:
    """Return one line for the clusters that need no attention. `more` means that others are listed above it."""
    if not more:
        return f"All {len(quiet)} are green"
    newer = sum(one.state is State.UPGRADABLE for one in quiet)
    return f"{len(quiet)} more are green{f'; {newer} can be upgraded' if newer else ''}"
