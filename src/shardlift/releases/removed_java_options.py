"""JVM options that newer Java releases reject."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache

from shardlift.releases.data import tables

_FLAG = re.compile(r"-XX:[+-]?(\w+)")


def refuses(java: int, option: str) -> bool:
    """Return whether the option makes this Java feature release exit at startup. Return False if unknown."""
    flag = _FLAG.match(option)
    return java >= _first_refusals().get(flag[1] if flag else option, java + 1)


@cache
def _first_refusals() -> Mapping[str, int]:
    return {name: table["java"] for table in tables("removed_java_options.toml", "option") for name in table["names"]}
