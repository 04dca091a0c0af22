"""Validation of cluster names."""

import re

from shardlift.errors import UsageError

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,31}")
_ADOPTED_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,31}")
_NAME_LENGTH_MIN = 4  # The same minimum that CSS applies to new clusters.


def validate_cluster_name(name: str) -> None:
    """Raise UsageError if the name is not valid for a cluster that Shardlift creates."""
    if len(name) < _NAME_LENGTH_MIN or not _NAME.fullmatch(name):
        raise _make_name_error(name, f"use {_NAME_LENGTH_MIN} to 32 letters, digits, - or _, starting with a letter")


def validate_adopted_cluster_name(name: str) -> None:
    """Raise UsageError if the name is not valid for an adopted cluster.

    Short names such as `dev` and dotted names such as `search.prod` are allowed.
    """
    if not _ADOPTED_NAME.fullmatch(name):
        raise _make_name_error(name, "use 1 to 32 letters, digits, - . or _, starting with a letter")


def _make_name_error(name: str, remedy: str) -> UsageError:
    return UsageError(f"{name!r} is not a valid cluster name", field="name", value=name, remedy=remedy)


def convert_to_cluster_name(text: str) -> str:
    """Return a valid name for an adopted cluster that resembles the engine's own name for it."""
    match = _ADOPTED_NAME.search(re.sub(r"[^A-Za-z0-9_.-]+", "-", text))
    return match[0].rstrip("-") if match else "cluster"
