"""Redaction of user data from engine messages and value descriptions.

Document and query values are masked. A word is kept only if it is known not to be user data: an identifier from the
index mappings (the `names` parameter) or from the query's structure.
"""

import re
from collections.abc import Collection, Iterator
from typing import Any

from shardlift.comparison.shapes import HIDDEN, extract_query_shape
from shardlift.messages.formatting import pluralize
from shardlift.model.comparison import Query

_SETTING = re.compile(r"[a-z]{1,30}(?:[._][a-z]{1,30}){1,8}")
_JAVA_MEMBER = re.compile(r"(?:java|org)\.[\w.$]{1,200}, \w{1,80}(?:/\d)?")
_RUN = re.compile(r"\d+|[^\W\d_]+")
_MONTHS = "january february march april may june july august september october november december"
_DAYS = "monday tuesday wednesday thursday friday saturday sunday"
_CALENDAR = {
    name[:length]: f"{form} {kind} name"
    for kind, names in (("month", _MONTHS), ("day", _DAYS))
    for form, length in (("full", None), ("short", 3))
    for name in names.split()
}
_WORD = re.compile(r"\w+")
_TEXT_MAX = 1000
_PATTERN_MAX = 30
_RUNS_MAX = 5
# These words are so common in engine messages that they reveal nothing about a document that contains them.
_COMMON_WORDS = frozenset({
    "a", "an", "and", "at", "be", "by", "can", "date", "failed", "field", "for", "format", "in", "is", "it", "no",
    "not", "of", "on", "or", "parse", "query", "the", "to", "type", "use", "value", "with", "you",
})  # fmt: skip
_CLOSING = {"[": "]", "{": "}", "(": ")", "<": ">", '"': '"', "'": "'", "`": "`"}


def describe_value(value: Any) -> str:
    """Describe a JSON value's type. For a short string, add its pattern, such as `<full month name> <4 digits>`."""
    if isinstance(value, list) and len(value) == 1:
        return f"an array with {describe_value(value[0])}"
    if isinstance(value, str):
        is_short = 0 < len(value) <= _PATTERN_MAX and value.isascii() and len(_RUN.findall(value)) <= _RUNS_MAX
        return f"a string like {_RUN.sub(_describe_token, value)}" if is_short else "a string"
    types = {bool: "a boolean", int: "an integer", float: "a decimal", list: "an array", dict: "an object"}
    return types.get(type(value), "no value")


def _describe_token(match: re.Match[str]) -> str:
    run = match[0]
    return f"<{pluralize(len(run), 'digit') if run.isdigit() else _CALENDAR.get(run.lower(), 'word')}>"


def mask_values(text: str, query: Query, names: Collection[str]) -> str:
    """Mask all query and document values in an engine message about the query."""
    shape_strings = set(_iter_json_strings(extract_query_shape(query)))
    values = (
        {*_iter_json_strings([query.body, list(query.params.values()), query.endpoint[1:]])} - shape_strings - {*names}
    )
    words = (
        {*_WORD.findall(" ".join(values).casefold())}
        - {*_WORD.findall(" ".join(shape_strings).casefold())}
        - _COMMON_WORDS
    )

    def mask_word(match: re.Match[str]) -> str:
        return HIDDEN if match[0].casefold() in words or any(map(str.isdigit, match[0])) else match[0]

    def mask_quoted_text(part: str) -> str:
        harmless = (_SETTING.fullmatch(part) or _JAVA_MEMBER.fullmatch(part)) and not any(
            part in value for value in values
        )
        return part if part in names or part in shape_strings or harmless else HIDDEN

    return "".join(
        f"{part[0]}{mask_quoted_text(part[1:-1])}{_CLOSING[part[0]]}" if enclosed else _WORD.sub(mask_word, part)
        for part, enclosed in _split_quoted_parts(text[:_TEXT_MAX])
    )


def normalize_error(text: str, query: Query, names: Collection[str]) -> str:
    """Normalize an engine error so that the same cause can be grouped across queries and fields."""
    shape_keys = set(iter_json_keys(extract_query_shape(query))) - {*names}
    return "".join(
        (part if part[1:-1] in shape_keys or _JAVA_MEMBER.fullmatch(part[1:-1]) else HIDDEN)
        if enclosed
        else "".join(char for char in part if not char.isdigit())
        for part, enclosed in _split_quoted_parts(text[:_TEXT_MAX])
    )


def _split_quoted_parts(text: str) -> Iterator[tuple[str, bool]]:
    """Yield each part of the text, and whether it is enclosed in brackets or quotes.

    An unclosed bracket or quote extends to the end of the text.
    """
    at = done = 0
    while at < len(text):
        opening = text[at]
        if opening not in _CLOSING or (opening == "'" and text[at - 1 : at].isalnum()):
            at += 1
            continue
        yield text[done:at], False
        done, depth = at, 1
        while depth and (at := at + 1) < len(text):
            depth += -1 if text[at] == _CLOSING[opening] else text[at] == opening
        yield text[done : at + 1] + HIDDEN * bool(depth), True
        at = done = at + 1
    yield text[done:], False


def iter_json_keys(value: Any) -> Iterator[str]:
    """Yield the keys of a JSON value recursively."""
    for key, inner in value.items() if isinstance(value, dict) else ():
        yield key
        yield from iter_json_keys(inner)
    for inner in value if isinstance(value, list) else ():
        yield from iter_json_keys(inner)


def _iter_json_strings(value: Any) -> Iterator[str]:
    """Yield all keys and scalars of a JSON value as strings."""
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list | tuple):
        for item in value:
            yield from _iter_json_strings(item)
    else:
        yield str(value)
