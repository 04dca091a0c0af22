"""Traversal of the field definitions in a mapping."""

from collections.abc import Iterator, Mapping
from typing import Any

DYNAMIC_DATE_FORMATS = "dynamic_date_formats"


def iter_fields(
    parent: Mapping[str, Any], prefix: str = "", *, runtime: bool = True
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and definition of each field, multi-field, runtime field and dynamic template."""
    optional = ("runtime",) if runtime else ()
    children = [item for key in ("properties", "fields", *optional) for item in get_objects(parent, key).items()]
    for entry in parent.get("dynamic_templates") or ():
        for name, body in _select_objects(entry).items():
            children += [(name, body[key]) for key in ("mapping", *optional) if isinstance(body.get(key), dict)]
    for name, field in children:
        yield prefix + name, field
        yield from iter_fields(field, f"{prefix}{name}.", runtime=runtime)


def get_objects(parent: Mapping[str, Any], key: str) -> dict[str, dict[str, Any]]:
    """Return the objects under a key. Elasticsearch 7 stores dynamic templates even if they are malformed."""
    return _select_objects(parent.get(key))


def _select_objects(section: object) -> dict[str, dict[str, Any]]:
    items = section.items() if isinstance(section, dict) else ()
    return {name: value for name, value in items if isinstance(value, dict)}
