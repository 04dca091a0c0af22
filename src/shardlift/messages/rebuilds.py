"""What an operator must know before and after a rebuild: the new names, and the snapshot that remains."""

from collections.abc import Sequence

from shardlift.messages.quoting import command, quote_name

_NAMES_MAX = 100

UPDATE_DELETION_JOBS = (
    "Update the jobs that select these indices by name or prefix. A job that deletes by name will miss them, because "
    "an index cannot be deleted through an alias. A job that spares by name, as in *,-logs-*, will delete them."
)


def describe_new_names(names: Sequence[str], names_max: int = _NAMES_MAX) -> str:
    """Return sentences that give the new names and their consequence, or an empty string if there are none."""
    return f"New names: {_join_names(names, names_max)}. {UPDATE_DELETION_JOBS}" if names else ""


def describe_rollovers(targets: Sequence[str]) -> str:
    """Return a sentence that lists the aliases and data streams to roll over, or an empty string if there are none."""
    return f"Rolled over first, so that clients write to a new index: {_join_names(targets)}." if targets else ""


def describe_snapshot_location(name: str, repository: str) -> str:
    return f"{name}, in repository {quote_name(repository)}"


def describe_snapshot_retention(cluster: str) -> str:
    """Return the note below a list of the snapshots that rebuilds and upgrades have taken."""
    deletion = command("shardlift snapshot delete {} NAME", cluster)
    return f"They never expire. Once you no longer need a way back, run `{deletion}`."


def _join_names(names: Sequence[str], names_max: int = _NAMES_MAX) -> str:
    return ", ".join(names[:names_max]) + (f" and {len(names) - names_max} more" if len(names) > names_max else "")
