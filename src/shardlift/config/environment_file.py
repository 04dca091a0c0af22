"""A systemd-compatible EnvironmentFile parser, so that root's commands and the service see the same settings."""

from __future__ import annotations

import re
from collections.abc import Mapping

from shardlift.config.reading import text_of

_QUOTED = r"""'[^']*'|"(?:\\.|[^"\\])*\""""
_ENTRY = re.compile(
    rf"""\s*(?:[#;][^\r\n]*|(?P<name>[^=\r\n]+)(?:=(?P<quoted>(?:[ \t]*(?:{_QUOTED}))*)[ \t]*"""
    r"""(?P<plain>(?:\\.|[^\\\r\n])*))?)""",
    re.DOTALL,
)
_PART = re.compile(_QUOTED, re.DOTALL)
_IN_QUOTES = re.compile(r"""\\(?:(["\\`$])|\n)""")
_IN_PLAIN = re.compile(r"""\\(?:\n|(.))""")
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)


def variables(content: bytes) -> Mapping[str, str]:
    """Parse the variables of an EnvironmentFile. Like systemd, ignore other lines, such as those with `export`.

    A value consists of any number of quoted parts followed by an unquoted part, in which quotes are literal.
    """
    found: dict[str, str] = {}
    for entry in _ENTRY.finditer(text_of(content, "#")):
        name = (entry["name"] or "").strip()
        if entry["plain"] is not None and _NAME.fullmatch(name):
            quoted = "".join(map(_unquoted, _PART.findall(entry["quoted"])))
            found[name] = quoted + _IN_PLAIN.sub(r"\1", entry["plain"].rstrip())
    return found


def exported(content: bytes) -> list[str]:
    """Return the names of variables declared with `export`, which systemd and `variables` both ignore."""
    names = (
        (entry["name"] or "").split() for entry in _ENTRY.finditer(text_of(content, "#")) if entry["plain"] is not None
    )
    return [words[-1] for words in names if words[:-1] == ["export"] and _NAME.fullmatch(words[-1])]


def _unquoted(part: str) -> str:
    return part[1:-1] if part[0] == "'" else _IN_QUOTES.sub(r"\1", part[1:-1])
