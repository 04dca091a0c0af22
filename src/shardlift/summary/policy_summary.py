"""The wording for a task's policy, from its fields in a request or response."""

from collections.abc import Mapping
from typing import Any

from shardlift.model.policy import POLICY_OPTIONS, select_set_options


def describe_policy(policy: Mapping[str, Any]) -> dict[str, str]:
    """Return the rows of a table, by label."""
    chosen = select_set_options(policy)
    rows = {}
    for name, option in POLICY_OPTIONS.items():
        if name in chosen:
            rows[option.label] = option.meaning or _format_value(chosen[name])
        elif option.unset:
            rows[option.label] = option.unset
    return rows


def describe_policy_briefly(policy: Mapping[str, Any]) -> str:
    """Return one line with the fields that are set, such as `canary; gates heap_percent=85`. It can be empty."""
    phrases = {}
    for name, value in select_set_options(policy).items():
        option = POLICY_OPTIONS[name]
        phrase = option.meaning or (option.label if value is True else f"{option.label} {_format_value(value)}")
        phrases[option.label] = phrase[0].lower() + phrase[1:]
    return "; ".join(phrases.values())


def _format_value(value: object) -> str:
    match value:
        case bool():
            return "Yes" if value else "No"
        case float():
            return f"{value:g}"
        case Mapping():
            return ", ".join(f"{name}={_format_value(item)}" for name, item in value.items())
        case list() | tuple():
            return " or ".join(map(_format_value, value))
    return str(value)
