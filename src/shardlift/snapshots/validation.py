"""Validation of snapshot names, index patterns and settings."""

import re

from shardlift.errors import (
    UsageError,
)
from shardlift.model import (
    FREQUENCIES,
    SnapshotSettings,
    parse_period,
)

_KEEP_DAYS_MAX = 90
_INDICES_MAX = 1024
_NAME = re.compile(r"[a-z][a-z0-9_-]{3,63}")
_PREFIX = re.compile(r"[a-z][a-z0-9_-]{0,31}")
_DESCRIPTION = re.compile(r"[^!<>=&\"'\\]{0,256}")
_INDICES = re.compile(r"[^\sA-Z\"\\<|>/?,#:]+(,[^\sA-Z\"\\<|>/?,#:]+)*")
_RATE = re.compile(r"-1|\d{1,4}([kmgtp]?b|[kmgtp])?", re.IGNORECASE)


def validate_name_and_description(name: str, description: str) -> None:
    _validate_field("name", name, _NAME, "use 4 to 64 lowercase letters, digits, - or _, starting with a letter")
    _validate_field("description", description, _DESCRIPTION, "use up to 256 characters, but none of !<>=&\"'\\")


def validate_settings(settings: SnapshotSettings) -> None:
    for field in ("max_snapshot_rate", "max_restore_rate"):
        _validate_field(
            field, getattr(settings, field) or "-1", _RATE, "specify bytes per second, such as 40mb, or -1 for no limit"
        )
    if not settings.automatic:
        return
    _validate_field(
        "prefix", settings.prefix, _PREFIX, "use up to 32 lowercase letters, digits, - or _, starting with a letter"
    )
    validate_index_patterns(settings.indices)
    if not 1 <= settings.keep_days <= _KEEP_DAYS_MAX:
        raise UsageError(
            "snapshots are kept for 1 to 90 days",
            field="keepday",
            value=settings.keep_days,
            remedy="specify a value in that range",
        )
    if settings.frequency not in FREQUENCIES:
        raise UsageError(
            "unsupported snapshot frequency",
            field="frequency",
            value=settings.frequency,
            remedy=f"choose one of: {', '.join(FREQUENCIES)}",
        )
    try:
        parse_period(settings.period)
    except ValueError as error:
        raise UsageError(
            f"invalid period: {error}", field="period", value=settings.period, remedy="write it as 02:00 GMT+08:00"
        ) from None


def validate_index_patterns(indices: str, *, limit_names: bool = True) -> None:
    """Raise UsageError unless `indices` is a valid comma-separated list of index names and patterns.

    Without `limit_names`, only wildcard patterns count toward the length limit. Each is matched against every index.
    """
    limited = ",".join(item for item in indices.split(",") if limit_names or "*" in item)
    if len(limited) > _INDICES_MAX:
        raise UsageError(
            f"the {'index list exceeds' if limit_names else 'wildcard patterns exceed'} {_INDICES_MAX} characters",
            field="indices",
            value=indices,
            remedy="use fewer and broader patterns, such as logs-*",
        )
    if indices and not (indices.isprintable() and _INDICES.fullmatch(indices)):
        raise UsageError(
            "these are not valid index names",
            field="indices",
            value=indices,
            remedy="separate names and patterns with commas, such as books,logs-*",
        )


def _validate_field(field: str, value: str, pattern: re.Pattern[str], remedy: str) -> None:
    if not (value.isprintable() and pattern.fullmatch(value)):
        raise UsageError(f"this is not a valid {field}", field=field, value=value, remedy=remedy)
