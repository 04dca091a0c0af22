"""The names of rebuilt indices."""

import re

from shardlift.model import Version

_REBUILT_NAME = re.compile(r"(\.?)rebuilt-\d+-(.+)")


def make_rebuilt_index_name(index: str, version: Version) -> str:
    """Return the name of the replacement index, which has the prefix `rebuilt-<major version>-`.

    A prefix from an earlier rebuild is replaced. With a suffix, a pattern such as `logs-*` would match both the index
    and its unfinished copy.
    """
    name = get_original_name(index)
    return f"{'.' * name.startswith('.')}rebuilt-{version.major}-{name.removeprefix('.')}"


def get_original_name(index: str) -> str:
    """Return the name that an index had before its first rebuild."""
    match = _REBUILT_NAME.fullmatch(index)
    return match[1] + match[2] if match else index


def is_rebuilt_name(index: str) -> bool:
    return get_original_name(index) != index
