"""Read the settings file of the service as systemd does, so that root's commands and the service agree."""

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
    """Return the variables of an EnvironmentFile. systemd ignores other lines, such as those with `export`.

    A value is any number of quoted parts, and then a plain one. In the plain part, quotes are usual characters.
    """
    found: dict[str, str] = {}
    for entry in _ENTRY.finditer(text_of(content, "#")):
        name = (entry["name"] or "").strip()
        if entry["plain"] is not None and _NAME.fullmatch(name):
            quoted = "".join(map(_unquoted, _PART.findall(entry["quoted"])))
            found[name] = quoted + _IN_PLAIN.sub(r"\1", entry["plain"].rstrip())
    return found


def exported(content: bytes) -> list[str]:
    """Return the variables that are written with `export`. Neither systemd nor `variables` sees them."""
    names = (
        (entry["name"] or "").split() for entry in _ENTRY.finditer(text_of(content, "#")) if entry["plain"] is not None
    )
    return [words[-1] for words in names if words[:-1] == ["export"] and _NAME.fullmatch(words[-1])]


def _unquoted(part: str) -> str:
    return part[1:-1] if part[0] == "'" else _IN_QUOTES.sub(r"\1", part[1:-1])
