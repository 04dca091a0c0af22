"""Parsing of task policies from request values, such as the window "mon-fri 01:00-05:00 Europe/Berlin"."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from shardlift.errors import UsageError, wrong_value
from shardlift.model import Gates, OnBreach, Policy, Window
from shardlift.model.requests import PolicyChange
from shardlift.model.values import WrongValueError
from shardlift.model.values.gates import GATE_NAMES, LIMITS, gate_limit, gate_name
from shardlift.model.values.names import did_you_mean

_WINDOWS_MAX = 50
_WAIT_S = Gates().wait_timeout_s


def policy_of(canary: bool, gates: Mapping[str, object], windows: Sequence[str]) -> Policy:
    """Build a policy from JSON values. Raises UsageError with the invalid field and its value."""
    read = tuple(window for text in windows[: _WINDOWS_MAX + 1] for window in _windows(text))
    if len(read) > _WINDOWS_MAX:
        count = max(len(read), len(windows))
        raise UsageError(f"specify at most {_WINDOWS_MAX} windows", field="window", value=count, remedy="merge some")
    return Policy(canary=canary, gates=_gates(gates) if gates else None, windows=read)


def changed_policy(before: Policy, change: PolicyChange) -> Policy:
    """Return a copy of the policy with the change applied. Raises UsageError for invalid values."""
    asked = policy_of(before.canary, change.gates or {}, change.windows or ())
    after = before if change.canary is None else replace(before, canary=change.canary)
    after = after if change.gates is None else replace(after, gates=asked.gates)
    return after if change.windows is None else replace(after, windows=asked.windows)


def _windows(text: str) -> tuple[Window, ...]:
    try:
        return Window.all_of(text)
    except WrongValueError as error:
        raise UsageError(
            f"invalid maintenance window: {error.problem}", field="window", value=text, remedy=error.remedy
        ) from None


def _gates(typed: Mapping[str, object]) -> Gates:
    named: dict[str, object] = {}
    for word, value in typed.items():
        name = gate_name(word)
        if name not in GATE_NAMES:
            remedy = f"{did_you_mean(name, GATE_NAMES)}choose from: {', '.join(GATE_NAMES)}"
            raise UsageError(f"unknown gate {name!r}", field="gate", value=name, remedy=remedy)
        if name in named:
            raise UsageError(
                f"the gate {name} is specified twice", field="gate", value=word, remedy="specify each gate once"
            )
        named[name] = value
    numbers = {name: _number(name, value) for name, value in named.items() if name != "on_breach"}
    if not numbers.keys() & {*LIMITS}:
        raise UsageError(
            "no gate has a limit", field="gate", value=", ".join(named), remedy=f"set one of: {', '.join(LIMITS)}"
        )
    rejections = numbers.get("rejections")
    return Gates(
        search_latency_ms=numbers.get("search_latency_ms"),
        write_latency_ms=numbers.get("write_latency_ms"),
        rejections=None if rejections is None else int(rejections),
        heap_percent=numbers.get("heap_percent"),
        disk_percent=numbers.get("disk_percent"),
        on_breach=_on_breach(named.get("on_breach", OnBreach.WAIT)),
        wait_timeout_s=numbers.get("wait_timeout_s", _WAIT_S),
    )


def _number(name: str, value: object) -> float:
    """Parse a gate limit in the unit that the gate's name specifies."""
    try:
        limit = gate_limit(name, value)
    except WrongValueError as error:
        raise wrong_value(error, name, value) from None
    if limit < 0 or (name == "rejections" and limit != math.floor(limit)):
        wanted = "a whole number" if name == "rejections" else "a number"
        raise UsageError(f"{name} cannot be {value}", field=name, value=value, remedy=f"specify {wanted}, 0 or greater")
    return limit


def _on_breach(value: object) -> OnBreach:
    try:
        return OnBreach(str(value))
    except ValueError:
        raise UsageError(
            "unknown action for a closed gate",
            field="on_breach",
            value=value,
            remedy=f"choose one of: {', '.join(OnBreach)}",
        ) from None
