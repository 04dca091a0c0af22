"""Parsing of task policies from request values, such as the window "mon-fri 01:00-05:00 Europe/Berlin"."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from shardlift.errors import UsageError, make_usage_error
from shardlift.model import BreachAction, Gates, Policy, Window
from shardlift.model.requests import PolicyChange
from shardlift.model.values import InvalidValueError
from shardlift.model.values.gates import GATE_NAMES, LIMITS, normalize_gate_name, parse_gate_limit
from shardlift.model.values.names import format_name_suggestion

_WINDOWS_MAX = 50
_DEFAULT_WAIT_TIMEOUT_S = Gates().wait_timeout_s


def parse_policy(canary: bool, gates: Mapping[str, object], windows: Sequence[str]) -> Policy:
    """Build a policy from JSON values. Raises UsageError with the invalid field and its value."""
    parsed = tuple(window for text in windows[: _WINDOWS_MAX + 1] for window in _parse_windows(text))
    if len(parsed) > _WINDOWS_MAX:
        count = max(len(parsed), len(windows))
        raise UsageError(f"specify at most {_WINDOWS_MAX} windows", field="window", value=count, remedy="merge some")
    return Policy(canary=canary, gates=_parse_gates(gates) if gates else None, windows=parsed)


def apply_policy_change(before: Policy, change: PolicyChange) -> Policy:
    """Return a copy of the policy with the change applied. Raises UsageError for invalid values."""
    requested = parse_policy(before.canary, change.gates or {}, change.windows or ())
    after = before if change.canary is None else replace(before, canary=change.canary)
    after = after if change.gates is None else replace(after, gates=requested.gates)
    return after if change.windows is None else replace(after, windows=requested.windows)


def _parse_windows(text: str) -> tuple[Window, ...]:
    try:
        return Window.parse_all(text)
    except InvalidValueError as error:
        raise UsageError(
            f"invalid maintenance window: {error.problem}", field="window", value=text, remedy=error.remedy
        ) from None


def _parse_gates(values: Mapping[str, object]) -> Gates:
    by_name: dict[str, object] = {}
    for key, value in values.items():
        name = normalize_gate_name(key)
        if name not in GATE_NAMES:
            remedy = f"{format_name_suggestion(name, GATE_NAMES)}choose from: {', '.join(GATE_NAMES)}"
            raise UsageError(f"unknown gate {name!r}", field="gate", value=name, remedy=remedy)
        if name in by_name:
            raise UsageError(
                f"the gate {name} is specified twice", field="gate", value=key, remedy="specify each gate once"
            )
        by_name[name] = value
    numbers = {name: _parse_limit(name, value) for name, value in by_name.items() if name != "on_breach"}
    if not numbers.keys() & {*LIMITS}:
        raise UsageError(
            "no gate has a limit", field="gate", value=", ".join(by_name), remedy=f"set one of: {', '.join(LIMITS)}"
        )
    rejections = numbers.get("rejections")
    return Gates(
        search_latency_ms=numbers.get("search_latency_ms"),
        write_latency_ms=numbers.get("write_latency_ms"),
        rejections=None if rejections is None else int(rejections),
        heap_percent=numbers.get("heap_percent"),
        disk_percent=numbers.get("disk_percent"),
        on_breach=_parse_breach_action(by_name.get("on_breach", BreachAction.WAIT)),
        wait_timeout_s=numbers.get("wait_timeout_s", _DEFAULT_WAIT_TIMEOUT_S),
    )


def _parse_limit(name: str, value: object) -> float:
    """Parse a gate limit in the unit that the gate's name specifies."""
    try:
        limit = parse_gate_limit(name, value)
    except InvalidValueError as error:
        raise make_usage_error(error, name, value) from None
    if limit < 0 or (name == "rejections" and limit != math.floor(limit)):
        wanted = "a whole number" if name == "rejections" else "a number"
        raise UsageError(f"{name} cannot be {value}", field=name, value=value, remedy=f"specify {wanted}, 0 or greater")
    return limit


def _parse_breach_action(value: object) -> BreachAction:
    try:
        return BreachAction(str(value))
    except ValueError:
        raise UsageError(
            "unknown action for a closed gate",
            field="on_breach",
            value=value,
            remedy=f"choose one of: {', '.join(BreachAction)}",
        ) from None
