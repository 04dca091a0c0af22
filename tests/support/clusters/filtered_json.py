"""Serializes responses as `filter_path` does, with `*`, `**` and exclusions, and caches their large parts."""

import json
from collections.abc import Callable, Hashable
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import NamedTuple

Paths = frozenset[tuple[str, ...]]
_encode = json.JSONEncoder(separators=(",", ":"), default=lambda part: part.build()).encode


class CachedPart:
    """A part of a response that is built and serialized once for each filter, until its owner clears `cache`."""

    def __init__(self, cache: dict[Hashable, str], key: Hashable, build: Callable[[], object]) -> None:
        self.cache, self.key, self.build = cache, key, build


class _Filter(NamedTuple):
    """The rest of each path at one level of a response. If `included` is None, everything is included."""

    included: Paths | None
    excluded: Paths


def render_json(document: object, filter_path: str = "") -> bytes:
    paths = [path for path in filter_path.split(",") if path]
    included = frozenset(tuple(path.split(".")) for path in paths if not path.startswith("-"))
    excluded = frozenset(tuple(path[1:].split(".")) for path in paths if path.startswith("-"))
    return (_render(document, _Filter(included or None, excluded)) or "{}").encode()


def _render(value: object, wanted: _Filter) -> str:
    """Return the JSON of the value, or an empty string if the filter leaves nothing of it."""
    if isinstance(value, CachedPart):
        if (value.key, wanted) not in value.cache:
            value.cache[value.key, wanted] = _render(value.build(), wanted)
        return value.cache[value.key, wanted]
    is_included = wanted.included is None
    if is_included and not wanted.excluded:
        return _encode(value)
    if isinstance(value, dict):
        fields = ((key, _render(inner, below)) for key, inner in value.items() if (below := _descend(wanted, key)))
        kept = ",".join(f"{_encode(key)}:{text}" for key, text in fields if text)
        return f"{{{kept}}}" if kept or is_included else ""
    if isinstance(value, list):
        kept = ",".join(text for item in value if (text := _render(item, wanted)))
        return f"[{kept}]" if kept or is_included else ""
    return _encode(value) if is_included else ""


@lru_cache(maxsize=200_000)
def _descend(wanted: _Filter, key: str) -> _Filter | None:
    """Return the filter for the value of a field, or None if the field is dropped."""
    excluded = _match(wanted.excluded, key)
    included = None if wanted.included is None else _match(wanted.included, key)
    if () in excluded or included == frozenset():
        return None
    return _Filter(None if included is None or () in included else included, excluded)


def _match(paths: Paths, key: str) -> Paths:
    """Return the rest of each path that matches the key. `**` matches any number of keys."""
    deep = {path for path in paths if path[0] == "**"}
    candidates = paths | {path[1:] for path in deep if path[1:]}
    return frozenset(deep | {path[1:] for path in candidates if fnmatchcase(key, path[0])})
