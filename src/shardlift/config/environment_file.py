"""A systemd-compatible EnvironmentFile parser.

It lets CLI commands that run as root read the same settings as the systemd service.
"""

import re
from collections.abc import Mapping

from shardlift.config.text_files import decode_text

_QUOTED = r"""'[^']*'|"(?:\\.|[^"\\])*\""""
_ENTRY = re.compile(
    rf"""\s*(?:[#;][^\r\n]*|(?P<name>[^=\r\n]+)(?:=(?P<quoted>(?:[ \t]*(?:{_QUOTED}))*)[ \t]*"""
    r"""(?P<plain>(?:\\.|[^\\\r\n])*))?)""",
    re.DOTALL,
)
_PART = re.compile(_QUOTED, re.DOTALL)
_QUOTED_ESCAPE = re.compile(r"""\\(?:(["\\`$])|\n)""")
_UNQUOTED_ESCAPE = re.compile(r"""\\(?:\n|(.))""")
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)


def parse_environment_file(content: bytes) -> Mapping[str, str]:
    """Parse the variables of an EnvironmentFile. Like systemd, ignore other lines, such as those with `export`.

    A value consists of any number of quoted parts followed by an unquoted part, in which quotes are literal.
    Only comments can be in another encoding than UTF-8. Raises ValueError otherwise.
    """
    variables: dict[str, str] = {}
    for entry in _ENTRY.finditer(decode_text(content, "replace")):
        name = (entry["name"] or "").strip()
        if name and "\N{REPLACEMENT CHARACTER}" in entry[0]:
            number = entry.string.count("\n", 0, entry.start("name")) + 1
            raise ValueError(f"line {number} is not UTF-8")
        if entry["plain"] is not None and _NAME.fullmatch(name):
            quoted = "".join(map(_unquote, _PART.findall(entry["quoted"])))
            variables[name] = quoted + _UNQUOTED_ESCAPE.sub(r"\1", entry["plain"].rstrip())
    return variables


def find_exported_variables(content: bytes) -> list[str]:
    """Return the names of variables declared with `export`, which systemd and `parse_environment_file` both ignore."""
    names = (
        (entry["name"] or "").split()
        for entry in _ENTRY.finditer(decode_text(content, "replace"))
        if entry["plain"] is not None
    )
    return [words[-1] for words in names if words[:-1] == ["export"] and _NAME.fullmatch(words[-1])]


def _unquote(part: str) -> str:
    return part[1:-1] if part[0] == "'" else _QUOTED_ESCAPE.sub(r"\1", part[1:-1])
