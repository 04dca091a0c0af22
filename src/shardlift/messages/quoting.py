"""Quoting of names in output, and builders for the requests and commands that an operator can copy.

Names are untrusted, because anyone who can create an index or configure a node chooses them. These functions ensure
that a name is never interpreted as a pattern, a terminal control sequence or a command. All output uses them.
"""

import json
import re
from urllib.parse import quote

from shardlift.messages.remedy import Remedy, quote_shell_argument

_PLAIN_NAME = re.compile(r"[\w.:-]+")


def to_printable(value: object) -> str:
    """Convert a value to a single line that is safe to display in a terminal or web page.

    Control characters, newlines, text direction marks and lone surrogates are replaced with backslash escapes.
    """
    text = str(value)
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode("ascii") for char in text)


def quote_name(name: str) -> str:
    """Format a name for use in a sentence, quoting it if it contains unusual characters."""
    shown = to_printable(name)
    return shown if _PLAIN_NAME.fullmatch(shown) else '"' + shown.replace('"', '\\"') + '"'


def request(template: str, *names: str, body: object = None) -> str:
    """Format a cluster request, as in `request("PUT {}/_settings", index, body={...})`.

    Each `{}` is replaced with a URL-encoded name. Without that, an index called `%2a` would match all indices.
    """
    line = template.format(*(quote(name, safe="", errors="surrogatepass") for name in names))
    line = line if body is None else f"{line} {json.dumps(body)}"
    return line if line.startswith("GET ") else Remedy(line, [line])


def command(template: str, *arguments: object) -> str:
    """Format a shell command, replacing each `{}` with one shell-quoted argument.

    For example: `command("shardlift task show {}", task_id)`.
    """
    return template.format(*map(quote_shell_argument, arguments))
