"""The division of a restore into requests, because `ignore_index_settings` applies to every index in a request."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from shardlift.model.restore import IndexSettings

FiltersByIndex = Mapping[str, IndexSettings]


@dataclass(frozen=True, slots=True)
class RestorePart:
    """Indices and data streams, by their names in the snapshot, and the settings to restore them without."""

    names: tuple[str, ...]
    ignored: tuple[str, ...] = ()


def split_restore(
    names: Iterable[str], streams: Mapping[str, Sequence[str]], unmet: FiltersByIndex
) -> list[RestorePart]:
    """Group the names by the settings that they lose. Those that lose none come last.

    `streams` has the backing indices of the data streams to create. The engine restores them only together.
    """
    shared: dict[str, set[str]] = {}
    for stream, members in streams.items():
        shared |= dict.fromkeys((stream, *members), _collect_keys(members, unmet))
    groups: dict[tuple[str, ...], list[str]] = {}
    for name in names:
        groups.setdefault(tuple(sorted(shared.get(name, unmet.get(name, ())))), []).append(name)
    return [RestorePart(tuple(groups[ignored]), ignored) for ignored in sorted(groups, reverse=True)]


def list_filters_to_put_back(
    streams: Mapping[str, Sequence[str]], settings: FiltersByIndex, unmet: FiltersByIndex
) -> dict[str, IndexSettings]:
    """Return the filters that backing indices lose only because another index of their data stream must lose them."""
    lost: dict[str, IndexSettings] = {}
    for members in streams.values():
        keys = _collect_keys(members, unmet)
        for index in members:
            own = settings.get(index, {})
            if kept := {key: own[key] for key in sorted(keys.difference(unmet.get(index, ()))) if own.get(key)}:
                lost[index] = kept
    return lost


def _collect_keys(indices: Iterable[str], unmet: FiltersByIndex) -> set[str]:
    return {key for index in indices for key in unmet.get(index, ())}
