"""For how long clients get no answer if all nodes stop together. Pure.

The nodes stop, change and start at the same time, so the cluster is away about as long as one node of a rolling task.
"""

from __future__ import annotations

from statistics import fmean

from shardlift.planning.estimates.first_estimate import guess_s

DOWNTIME_SPREAD = 0.6
"""The share by which a downtime may differ from its estimate: as wide as the range of the first guess."""
_MINUTES_FROM_S = 90


def downtime_s(node_s: float | None) -> float:
    """Return the expected seconds. `node_s`: the time of a node in the cluster's last task, None if it has had none."""
    return fmean(guess_s(1, 0)) if node_s is None else node_s


def downtime_words(node_s: float | None) -> str:
    """Return the same for people."""
    if node_s is None:
        low_s, high_s = guess_s(1, 0)
        return f"{low_s / 60:.0f} to {high_s / 60:.0f} minutes"
    time = f"{node_s / 60:.0f} minutes" if node_s >= _MINUTES_FROM_S else f"{max(round(node_s / 5) * 5, 5)} seconds"
    return f"about {time}"
