"""Index patterns as the engines read them: only `*` is special."""

from __future__ import annotations


def matches(pattern: str, name: str) -> bool:
    first, *parts = pattern.split("*")
    if not parts:
        return name == pattern
    at = len(first)
    for part in parts[:-1]:
        if (at := name.find(part, at)) < 0:
            return False
        at += len(part)
    return name.startswith(first) and name[at:].endswith(parts[-1])
