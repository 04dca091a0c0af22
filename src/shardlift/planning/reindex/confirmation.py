"""Keeps a rebuild to the indices that the operator has confirmed.

A list of None means that the request has confirmed whatever is too old.
"""

from collections.abc import Collection, Iterable
from datetime import datetime

from shardlift.model import Rebuild
from shardlift.model.rebuilt_names import get_original_name


def list_unconfirmed(rebuilds: Iterable[Rebuild], confirmed: Collection[str] | None) -> list[str]:
    """Return the indices that are not on the list. An index stays on it under the name of its copy."""
    if confirmed is None:
        return []
    names = set(map(get_original_name, confirmed))
    return [rebuild.index for rebuild in rebuilds if get_original_name(rebuild.index) not in names]


def is_covered_by_upgrade(rebuild: Rebuild, started_at: datetime) -> bool:
    """Return whether an upgrade's confirmation covers an index that it could not list.

    Applications and rollovers keep creating indices during an upgrade path, and the engine creates `.tasks`. A restored
    index keeps its creation date, so it is not covered.
    """
    return rebuild.new is None or (rebuild.created_at_s or 0) >= started_at.timestamp()
