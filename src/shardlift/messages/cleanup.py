"""Wording for the cleanup that a task could not finish."""

from shardlift.messages.remedy import Remedy, advise


def describe_cleanup_retry(cluster: str) -> Remedy:
    """Say what repeats the cleanup. Without a server, nothing does so by itself."""
    return advise("a running server retries this, and so does `shardlift task watch {}`", cluster)
