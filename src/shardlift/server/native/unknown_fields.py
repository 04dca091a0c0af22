"""Handling of unknown fields in upgrade requests.

They are ignored and reported, unless ignoring one would change the result.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Mapping
from typing import Any

from shardlift.errors import UsageError
from shardlift.model.requests import RULE_FLAGS
from shardlift.server.errors import quote_client_value

_SIMILARITY_MIN = 0.8
_COMPARED_MAX, _NAME_MAX = 100, 32  # comparing names is slow, and a body can have 100,000 fields


def _is_true(value: object) -> bool:
    return value is True or (isinstance(value, str) and value.lower() == "true")


def _is_nonempty_object(value: object) -> bool:
    return isinstance(value, dict) and bool(value)


def _is_nonempty_text(value: object) -> bool:
    return isinstance(value, str | list) and bool(value)


# Maps the path of each safeguard or target field to a predicate for the values that have an effect.
_PROTECTED: Mapping[str, Callable[[object], bool]] = {
    "image": lambda value: _is_nonempty_text(value) or isinstance(value, float),
    **dict.fromkeys(("snapshot", "rehearse", *RULE_FLAGS), _is_true),
    **dict.fromkeys(("strategy", "upgrade_type", "policy.windows", "policy.host_command"), _is_nonempty_text),
    **dict.fromkeys(("policy.canary", "policy.by_hand", "policy.downtime"), _is_true),
    **dict.fromkeys(("policy", "policy.gates"), _is_nonempty_object),
}
# Their names on the command line and in the CSS API, and other names that clients try.
_SYNONYMS = {
    **dict.fromkeys(("to", "target", "version", "image_id", "target_image_id", "target_version"), "image"),
    "indices_backup_check": "backup_check",
    "cluster_load_check": "load_check",
    "rehearsal": "rehearse",
    "maintenance_windows": "policy.windows",
}


def _normalize_name(name: str) -> str:
    return re.sub(r"[\s_.-]", "", name.lower())


_FIELD_PATHS = {
    _normalize_name(name): path
    for name, path in (
        *((path, path) for path in _PROTECTED),
        *((path.removeprefix("policy."), path) for path in _PROTECTED),
        *_SYNONYMS.items(),
    )
}


def reject_misplaced_fields(unknown: Mapping[str, Any], known: Mapping[str, Any]) -> None:
    """Raise UsageError if a safeguard or the target version appears to be misspelled or misplaced.

    `known` contains the valid fields that the request has set. An unknown field is tolerated if the field that it
    resembles is among them.
    """
    for number, (name, value) in enumerate(unknown.items()):
        path = _find_field_path(name, misspelled=number < _COMPARED_MAX)
        if path is None or not _PROTECTED[path](value):
            continue
        section, _, field = path.rpartition(".")
        if (known.get(section, {}) if section else known).get(field):
            continue
        ignored = "the target version" if path == "image" else "this safeguard"
        raise UsageError(
            f"{quote_client_value(name)} is not a field of this request, so {ignored} would be ignored",
            field=name,
            remedy=f'move it to "{section}": {{"{field}": ...}}' if section else f'rename it to "{field}"',
        )


def _find_field_path(name: str, *, misspelled: bool) -> str | None:
    key = _normalize_name(name[:_NAME_MAX])
    if key in _FIELD_PATHS or not misspelled:
        return _FIELD_PATHS.get(key)
    return next(
        (_FIELD_PATHS[match] for match in difflib.get_close_matches(key, _FIELD_PATHS, 1, _SIMILARITY_MIN)), None
    )
