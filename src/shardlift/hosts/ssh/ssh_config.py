"""Conversion of OpenSSH configuration files to the subset that asyncssh understands.

asyncssh rejects trailing comments, durations such as 1m, named ports and encodings other than the system's. It also
differs from OpenSSH on commas in a Host line, backslashes, `ProxyCommand=` and the order of included files.
"""

import re
import shlex
import socket
from contextlib import suppress
from glob import glob
from pathlib import Path

from shardlift.config.text_files import decode_text

_WORD = re.compile(r"""(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s"'\\])+""")
_KEYWORD = re.compile(r"""\s*"?(\w+)"?\s*=?\s*""")
_BACKSLASH = re.compile(r"""\\([\\"' ])?""")
_WHOLE_LINE = {"proxycommand", "remotecommand", "localcommand", "knownhostscommand"}
_TIMES = {"connecttimeout", "serveraliveinterval"}
_TIME = re.compile(r"(?<![\w.])((?:\d+[smhdw]?)+)(?=\"?\s*$)", re.IGNORECASE)
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
_DEPTH_MAX = 16  # as in OpenSSH


def convert_for_asyncssh(file: str, temp_dir: Path, depth: int = 0) -> str:
    """Return the path of an SSH configuration file that asyncssh accepts.

    If `file` needs conversion, an equivalent copy is written to `<temp_dir>/<absolute path of file>`. Removing
    `temp_dir` from an error message therefore gives the original path. Raises OSError or ValueError for a file that
    is unreadable or not UTF-8.
    """
    content = Path(file).expanduser().read_bytes()
    lines = decode_text(content, "replace").splitlines()
    converted = [_convert_line(line, temp_dir, depth) for line in lines]
    for number, line in enumerate(converted, 1):
        if "\N{REPLACEMENT CHARACTER}" in line.partition("#")[0]:  # a comment can be in any encoding
            raise ValueError(f"line {number} is not UTF-8")
    if converted == lines and content.isascii():
        return file
    copy = temp_dir / Path(file).expanduser().absolute().relative_to("/")
    copy.parent.mkdir(parents=True, exist_ok=True)
    copy.write_text("\n".join(converted) + "\n", "utf-8")
    return str(copy)


def _convert_line(line: str, temp_dir: Path, depth: int) -> str:
    """Rewrite a line so that asyncssh interprets it as OpenSSH does. Line numbers are preserved for error messages."""
    match = _KEYWORD.match(line)
    if match is None:
        return line
    keyword = match[1].lower()
    if keyword in _WHOLE_LINE:
        return f"{match[1]} {line[match.end() :]}" if "=" in match[0] else line
    comment = next((word.start() for word in _WORD.finditer(line) if word[0].startswith("#")), None)
    if comment is not None:
        line = line[:comment].rstrip()
    if keyword == "include" and depth < _DEPTH_MAX:
        return _convert_include(line, temp_dir, depth)
    value = _convert_value(keyword, line[match.end() :])
    return "" if value is None else line[: match.end()] + value


def _convert_value(keyword: str, text: str) -> str | None:
    """Convert an option value for asyncssh, or return None if the option should be omitted."""
    value = text.strip().strip('"')
    if keyword in _TIMES:
        return None if value == "none" else _TIME.sub(lambda time: str(_parse_duration(time[1])), text)
    if keyword == "host":  # only spaces separate patterns, and no host has a comma or a semicolon
        return text.replace(",", ";")
    if keyword == "pubkeyauthentication" and value.lower() in {"unbound", "host-bound"}:
        return "yes"
    if keyword == "port" and not value.isdecimal():
        with suppress(OSError):
            return str(socket.getservbyname(value, "tcp"))
    if keyword == "user" and not {*text} & {'"', "'"}:  # DOMAIN\ops
        return _BACKSLASH.sub(lambda match: match[0] if match[1] else "\\\\", text)
    return text


def _parse_duration(time: str) -> int:
    parts = re.findall(r"(\d+)([a-z]?)", time.lower())
    return sum(int(count) * _SECONDS[unit or "s"] for count, unit in parts)


def _convert_include(line: str, temp_dir: Path, depth: int) -> str:
    """Rewrite an Include line to list its files in OpenSSH's order, using converted copies where necessary."""
    paths = [Path("~/.ssh").expanduser() / Path(pattern).expanduser() for pattern in shlex.split(line)[1:]]
    files = [file for pattern in paths for file in sorted(glob(str(pattern))) if Path(file).is_file()]  # noqa: PTH207  (the pattern is a whole path)
    readable = [convert_for_asyncssh(file, temp_dir, depth + 1) for file in files]
    return line if readable == files and not files[1:] else f"Include {shlex.join(readable)}"
