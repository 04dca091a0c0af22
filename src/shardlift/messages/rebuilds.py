"""What an operator must know about renamed indices, before and after their rebuild."""

from collections.abc import Sequence

UPDATE_DELETION_JOBS = (
    "Jobs that delete these indices by name or prefix must be updated to the new names, because an index cannot be "
    "deleted through an alias."
)


def describe_new_names(names: Sequence[str], names_max: int = 100) -> str:
    """Return sentences that give the new names and their consequence, or an empty string if there are none."""
    more = f" and {len(names) - names_max} more" if len(names) > names_max else ""
    return f"New names: {', '.join(names[:names_max])}{more}. {UPDATE_DELETION_JOBS}" if names else ""


def describe_rollovers(targets: Sequence[str]) -> str:
    """Return a sentence that lists the aliases and data streams to roll over, or an empty string if there are none."""
    return f"Rolled over first, so that clients write to a new index: {', '.join(targets)}." if targets else ""
