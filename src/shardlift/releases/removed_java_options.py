"""JVM options that newer Java releases reject."""

import re
from collections.abc import Mapping
from functools import cache

from shardlift.releases.data import load_toml_tables

_FLAG = re.compile(r"-XX:[+-]?(\w+)")


def is_java_option_rejected(java: int, option: str) -> bool:
    """Return whether the option makes this Java feature release exit at startup. Return False if unknown."""
    flag = _FLAG.match(option)
    return java >= _load_removal_versions().get(flag[1] if flag else option, java + 1)


@cache
def _load_removal_versions() -> Mapping[str, int]:
    return {
        name: table["java"]
        for table in load_toml_tables("removed_java_options.toml", "option")
        for name in table["names"]
    }
