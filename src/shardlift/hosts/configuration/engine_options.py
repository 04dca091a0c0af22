"""Parsing of the `-E` options with which a command line overrides an engine's settings."""

import re

_FLAG = r"(?:--|-[dqsv]*)E"  # short options can be combined, as in `-dE`
_SETTING = r"([\w.-]+)="
_OPTIONS = {
    " ": re.compile(rf" {_FLAG}[ =]?{_SETTING}(\S*)"),
    "\0": re.compile(rf"\0{_FLAG}[\0=]?{_SETTING}([^\0]*)"),
}


def split_engine_options(command: str, separator: str = " ") -> tuple[dict[str, str], str]:
    """Return the `-E` options of a command line, and the rest of it.

    The separator between arguments is a space, or NUL as in `/proc/PID/cmdline`, where a value can contain spaces.
    """
    option = _OPTIONS[separator]
    return dict(option.findall(command)), option.sub("", command)
