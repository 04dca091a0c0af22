"""Estimation of the downtime during a full-cluster restart.

All nodes stop, upgrade and start in parallel, so the cluster is down about as long as one node in a rolling task.
"""

from statistics import fmean

from shardlift.planning.estimates.initial_estimate import estimate_duration_range_s

DOWNTIME_SPREAD = 0.6
"""The relative uncertainty of a downtime estimate, which matches the range of the initial estimate."""
_MINUTES_FROM_S = 90


def estimate_downtime_s(node_downtime_s: float | None) -> float:
    """Return the expected downtime in seconds.

    `node_downtime_s` is the time per node in the cluster's last task, if any.
    """
    return fmean(estimate_duration_range_s(1, 0)) if node_downtime_s is None else node_downtime_s


def format_downtime_estimate(node_downtime_s: float | None) -> str:
    """Format the expected downtime for display, such as `about 2 minutes`."""
    if node_downtime_s is None:
        low_s, high_s = estimate_duration_range_s(1, 0)
        return f"{low_s / 60:.0f} to {high_s / 60:.0f} minutes"
    time = (
        f"{node_downtime_s / 60:.0f} minutes"
        if node_downtime_s >= _MINUTES_FROM_S
        else f"{max(round(node_downtime_s / 5) * 5, 5)} seconds"
    )
    return f"about {time}"
