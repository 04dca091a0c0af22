"""Removal of request content from log messages and client names. Names of fields, indices and routes remain."""

import re

from shardlift.engine_logs.passwords import mask_passwords
from shardlift.messages.quoting import to_printable

_MESSAGE_MAX = 300
_CLIENT_MAX = 40
_EXAMINED_MAX = 1000
_REPLACEMENTS = (
    # JSON or a Java map, unlike `{index}` in a route. What follows it can quote parts of it.
    (re.compile(r"(?s)\{(?!\w{1,40}\}).*"), "..."),
    (re.compile(r"(?s)(\b(?:source|script|body|content):? \[).*"), r"\1..."),
    (re.compile(r"(?i)(\b(?:value|term|text|date|password|secret|token|(?<!order )key):? \[)[^\]]+"), r"\1..."),
    # A quoted string or an email address. In a field name, `@` starts the name or follows a dot.
    (re.compile(r"\[[^\[\]\"]{0,300}(?:\"|(?<![\[. ])@)[^\]]{0,1000}"), "[..."),
    (re.compile(r"(\b(?:Bearer|Basic|ApiKey) )\S{8,}"), r"\1***"),
    # The position in the request, dates in index names and request IDs would make equal entries differ.
    (re.compile(r"\[-?\d{1,9}:-?\d{1,9}\]"), ""),
    (re.compile(r"(?i)\b[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}\b"), "*"),
    (re.compile(r"\b\d{4}[.-]\d\d[.-]\d\d\b|\b\d{6,20}\b"), "*"),
)
_LONG_WORD = re.compile(r"(?P<field>\b[Ff]ield \[[\w.@-]{1,200}\])|[A-Za-z0-9+=]{20,}")


def redact_message(message: str) -> str:
    return _redact(message, _MESSAGE_MAX)


def redact_client(client: str) -> str:
    """Return a printable client name, or an empty string if it is only a request ID."""
    name = _redact(client, _CLIENT_MAX)
    return name if any(char.isalpha() for char in name) else ""


def _redact(text: str, length_max: int) -> str:
    text = mask_passwords(text[:_EXAMINED_MAX])
    for pattern, replacement in _REPLACEMENTS:
        text = pattern.sub(replacement, text)
    text = to_printable(
        _LONG_WORD.sub(lambda word: word[0] if word["field"] or word[0].isalpha() else "*", text).strip()
    )
    return text if len(text) <= length_max else f"{text[:length_max]}..."
