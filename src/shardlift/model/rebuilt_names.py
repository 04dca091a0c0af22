"""The names of rebuilt indices, and which of them hold the same documents."""

import re
from collections.abc import Collection, Iterable, Mapping
from itertools import chain

from shardlift.model.image import Version

_REBUILT_NAME = re.compile(r"(\.?)rebuilt-(\d{1,9})-(.+)")
_FIRST_ELASTICSEARCH_REBUILD = 7


def make_rebuilt_index_name(index: str, version: Version) -> str:
    """Return the name of the replacement index, which has the prefix `rebuilt-<major version>-`.

    A prefix from an earlier rebuild is replaced. With a suffix, a pattern such as `logs-*` would match both the index
    and its unfinished copy.
    """
    name = get_original_name(index)
    return f"{'.' * name.startswith('.')}rebuilt-{version.major}-{name.removeprefix('.')}"


def get_original_name(index: str) -> str:
    """Return the name that an index had before its first rebuild."""
    match = _REBUILT_NAME.fullmatch(index)
    return match[1] + match[3] if match else index


def is_rebuilt_name(index: str) -> bool:
    return get_original_name(index) != index


def get_rebuild_major(index: str) -> int | None:
    """Return the major version that has rebuilt the index, or None if it has its original name."""
    match = _REBUILT_NAME.fullmatch(index)
    return int(match[2]) if match else None


def _get_generation(index: str) -> tuple[bool, int]:
    """Return a key that orders the names of an index by their age. OpenSearch comes after Elasticsearch."""
    major = get_rebuild_major(index)
    return (False, 0) if major is None else (major < _FIRST_ELASTICSEARCH_REBUILD, major)


class IndexNames:
    """A set of index names, in which the other names of a rebuilt index can be looked up."""

    def __init__(self, names: Iterable[str]) -> None:
        self._by_original: dict[str, list[str]] = {}
        for name in names:
            self._by_original.setdefault(get_original_name(name), []).append(name)

    def list_all(self, index: str) -> list[str]:
        """Return the names that the index has had, has, or will have."""
        return self._by_original.get(get_original_name(index), [])

    def list_earlier(self, index: str) -> list[str]:
        return [name for name in self.list_all(index) if _get_generation(name) < _get_generation(index)]

    def list_later(self, index: str) -> list[str]:
        return [name for name in self.list_all(index) if _get_generation(name) > _get_generation(index)]


def find_unfinished_copies(saved: Collection[str], started_at_s: float, deletions: Mapping[str, float]) -> set[str]:
    """Return those of a snapshot's indices that it has saved during their rebuild, while their originals existed.

    The snapshot may omit an original, so its deletion counts too. `deletions` has the latest one of each name.
    """
    if not (copies := [name for name in saved if is_rebuilt_name(name)]):
        return set()
    existing = IndexNames(chain(saved, (name for name, at_s in deletions.items() if at_s > started_at_s)))
    return {name for name in copies if existing.list_earlier(name)}


def map_original_names(indices: Iterable[str]) -> dict[str, str]:
    """Return the rebuilt indices that have replaced their originals, by their original names."""
    names = IndexNames(existing := sorted(indices))
    return {
        get_original_name(name): name for name in existing if is_rebuilt_name(name) and not names.list_earlier(name)
    }
