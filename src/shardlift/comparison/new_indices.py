"""Comparison of the indices that two versions create from the same template.

A definition is the JSON text of an index's mappings, aliases and flat settings. A difference is described by its
location. Values stay hidden, because filters, scripts, synonyms and `null_value` can contain user data.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from shardlift.comparison.differences import QueryDifference, VersionResults
from shardlift.model.comparison import Change, Query

_Location = tuple[str, ...]
_Values = dict[_Location, Any]

_FIELD_CONTAINERS = ("properties", "fields", "runtime")
_DYNAMIC_TEMPLATES = "dynamic_templates"
_IDENTIFIERS = ("type", _DYNAMIC_TEMPLATES)
_SHOWN = 3
_VALUE_MAX = 300


def build_definition(index_response: Mapping[str, Any], alias_response: Mapping[str, Any]) -> str:
    """Build a definition from the responses to `GET NAME` and `GET NAME/_alias`.

    For a data stream, the first has its backing index, and only the second has its aliases.
    """
    (index,) = index_response.values()
    aliases = {name: alias for owner in alias_response.values() for name, alias in owner["aliases"].items()}
    return json.dumps({"mappings": index["mappings"], "aliases": aliases, "settings": index["settings"]})


def compare_new_indices(query: Query, old: VersionResults, new: VersionResults) -> Iterator[QueryDifference]:
    """Yield one difference for what the target loses or changes, and one for its own additions and settings.

    Two kinds of values are ignored: those that vary on one version, such as the UUID, and those that both versions also
    give an index without a template, such as the creation version.
    """
    old_runs, new_runs = ([_flatten(run.definition) for run in x.runs if run.definition] for x in (old, new))
    if not (old_runs and new_runs):
        return
    old_plain, new_plain = ([*map(_flatten, results.plain_indices)] for results in (old, new))
    before, after = old_runs[0], new_runs[0]
    varying = {key for runs in (old_runs, old_plain, new_plain) for key in _list_differences(runs[0], runs[-1])}
    from_template = {*_list_differences(before, old_plain[0]), *_list_differences(after, new_plain[0])}
    differing = [key for key in _list_differences(before, after) if key in from_template and key not in varying]

    def is_default(key: _Location) -> bool:
        if key[0] == "settings":
            return key[1] not in query.template_settings
        return key not in before or _is_extended(before[key], after.get(key))

    for change, keys in (
        (Change.MATCHES, [key for key in differing if not is_default(key)]),
        (Change.WARNING, [key for key in differing if is_default(key)]),
    ):
        if keys:
            yield _build_difference(change, keys, before, after)


def _flatten(definition: str) -> _Values:
    index = json.loads(definition)
    return {
        **dict(_flatten_mapping(index["mappings"], ("mappings",))),
        **{(section, name): value for section in ("aliases", "settings") for name, value in index[section].items()},
    }


def _flatten_mapping(mapping: Mapping[str, Any], parent: _Location) -> Iterator[tuple[_Location, Any]]:
    """Yield each mapping parameter. A location ends there, because the keys inside a parameter can be user data."""
    for parameter, value in mapping.items():
        location = (*parent, parameter)
        if parameter in _FIELD_CONTAINERS and isinstance(value, dict):
            for name, field in value.items():
                yield from _flatten_mapping(field, (*location, name))
        elif parameter == _DYNAMIC_TEMPLATES:
            rules: dict[str, list[Any]] = {}  # names can repeat
            for entry in value:
                for name, rule in entry.items():
                    rules.setdefault(name, []).append(rule)
            if rules:
                yield location, [name for entry in value for name in entry]  # the first match applies
            yield from (((*location, f"[{name}]"), definitions) for name, definitions in rules.items())
        else:
            yield location, value


def _list_differences(first: _Values, second: _Values) -> list[_Location]:
    return [key for key in first | second if first.get(key) != second.get(key)]


def _is_extended(before: Any, after: Any) -> bool:
    """Return whether a JSON value is unchanged apart from additional keys."""
    if isinstance(before, dict) and isinstance(after, dict):
        return all(_is_extended(value, after.get(key)) for key, value in before.items())
    return bool(before == after)


def _build_difference(change: Change, keys: Sequence[_Location], before: _Values, after: _Values) -> QueryDifference:
    def describe(values: _Values, describe_value: Callable[[_Location, Any], str]) -> str:
        parts = (
            f"{'.'.join(key).replace('.[', '[')}: {describe_value(key, values[key]) if key in values else 'missing'}"
            for key in keys[:_SHOWN]
        )
        return "; ".join(parts) + f"; and {len(keys) - _SHOWN:,} more" * (len(keys) > _SHOWN)

    def mask_value(key: _Location, value: Any) -> str:
        if isinstance(value, bool) or (key[0] == "mappings" and key[-1] in _IDENTIFIERS):
            return _format_value(key, value)
        return "set" if before.get(key, value) == value else "a different value"

    values = describe(before, _format_value), describe(after, _format_value)
    kind = " ".join(sorted({key[-1] for key in keys}))  # the same parameters suggest the same cause
    return QueryDifference(change, describe(before, mask_value), describe(after, mask_value), values, kind=kind)


def _format_value(_key: _Location, value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)[:_VALUE_MAX]
