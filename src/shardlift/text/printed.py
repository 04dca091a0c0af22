"""Quotes names for output, and builds the requests and commands that an operator can copy.

Whoever may create an index or configure a node chooses its name. Here, a name always stays one name: it never becomes a
pattern, an option of the terminal, or a command of its own. All outputs use these functions.
"""

from __future__ import annotations

import json
import re
from urllib.parse import quote

from shardlift.text.remedy import Remedy, quote_word

_USUAL = re.compile(r"[\w.:-]+")


def printable(value: object) -> str:
    """Return the value as one line that a terminal or a page only draws.

    Control characters, newlines, marks that change the direction of the text and lone surrogates become escapes such
    as `\\x1b`.
    """
    text = str(value)
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else one.encode("unicode_escape").decode("ascii") for one in text)


def named(name: str) -> str:
    """Return the name as a part of a sentence. Quotes show where an unusual one ends."""
    shown = printable(name)
    return shown if _USUAL.fullmatch(shown) else '"' + shown.replace('"', '\\"') + '"'


def request(template: str, *names: str, body: object = None) -> str:
    """Return a request to a cluster: `request("PUT {}/_settings", index, body={...})`.

    Each `{}` gets one name, encoded. Otherwise, an index called `%2a` would mean all indices.
    """
    line = template.format(*(quote(name, safe="", errors="surrogatepass") for name in names))
    line = line if body is None else f"{line} {json.dumps(body)}"
    return line if line.startswith("GET ") else Remedy(line, [line])


def command(template: str, *words: object) -> str:
    """Return a command for a shell: `command("shardlift task show {}", task_id)`. Each `{}` gets one word, quoted."""
    return template.format(*map(quote_word, words))
