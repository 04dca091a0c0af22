"""Comparison of the defaults that two engine versions report."""

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase

from shardlift.engine_logs.passwords import mask_passwords
from shardlift.model import Image, Observation
from shardlift.model.defaults import ChangedDefault
from shardlift.model.values import InvalidValueError
from shardlift.model.values.numbers import parse_duration, parse_size
from shardlift.planning.rules.changed_defaults import is_affected, uses_default
from shardlift.releases.changed_defaults import SettingPlace, load_reviewed_defaults

# The engine calculates these defaults, so the values of one node say nothing about another.
_CALCULATED = (
    # from the node's identity, modules and addresses
    "node.name", "node.roles", "node.attr.*", "path.*", "*.bind_host", "*.publish_host", "index.version.*",
    # from the number of processors
    "*processors", "*thread_pool*.size", "*thread_pool*.core", "*thread_pool*.max", "thread_pool.search.queue_size",
    "*.worker_count", "*.max_thread_count", "*.max_merge_count", "*.max_slice_count",
    # from the memory size
    "node.native_memory.limit",
)  # fmt: skip
_SECRET_ENDINGS = ("password", "passphrase", "secret", "token", "key", "salt", "credentials")
_BYTES = re.compile(r"([0-9]{6,13})b")
_QUANTITY = re.compile(r"-?[0-9]{1,19}(?:\.[0-9]{1,19})?(?P<unit>[kmgtp]?b|ms|[smhd%]|)")


def is_comparable(setting: str, value: str) -> bool:
    """Return whether a default is independent of the host, and cannot be a secret."""
    if setting.endswith(_SECRET_ENDINGS) or mask_passwords(value) != value or value.startswith(("/", "file:")):
        return False
    if (size := _BYTES.fullmatch(value)) and int(size[1]) % 1024:  # a fraction of the heap or the disk
        return False
    return not any(fnmatchcase(setting, pattern) for pattern in _CALCULATED)


def diff_defaults(old: Mapping[str, str], new: Mapping[str, str]) -> list[ChangedDefault]:
    """Return the settings that both versions have, and whose defaults differ in more than notation."""
    return [
        ChangedDefault(setting, old[setting], new[setting])
        for setting in sorted(old.keys() & new.keys())
        if old[setting] != new[setting] and _normalize(old[setting]) != _normalize(new[setting])
    ]


def _normalize(value: str) -> object:
    """Return a key that is equal for `8kb` and `8192b`, for `60s` and `1m`, and for lists in any order."""
    if quantity := _QUANTITY.fullmatch(value):
        unit = quantity["unit"]
        number = float(value.removesuffix(unit))
        if not unit or number <= 0:
            return number
        if unit == "%":
            return number, unit
        with suppress(InvalidValueError):
            return (parse_size(value), "b") if unit.endswith("b") else (parse_duration(value), "s")
    return sorted(value.lower().split(","))


def list_changed_defaults(
    old: Mapping[str, str], new: Mapping[str, str], observation: Observation, target: Image
) -> tuple[ChangedDefault, ...]:
    """Return the changed defaults of the settings that the cluster does not set. Those with a known effect come first.

    A setting that only the target has is listed only if it is known to change the behavior. The same applies to
    the settings of remote clusters, whose defaults no node reports.
    """
    differing = {change.setting: change for change in diff_defaults(old, new)}
    oldest = observation.oldest_node
    noticeable = []
    for entry in load_reviewed_defaults():
        known = entry.find_change((oldest.engine, oldest.version), (target.engine, target.version))
        is_added = entry.setting in new and entry.setting not in old
        if known is None or not is_affected(observation, entry):
            continue
        if entry.place is SettingPlace.REMOTE:
            noticeable.append(known)
        elif entry.setting in differing or is_added:
            differing.pop(entry.setting, None)
            noticeable.append(replace(known, old=old.get(entry.setting), new=new[entry.setting]))
    return *noticeable, *(change for change in differing.values() if uses_default(observation, change.setting))
