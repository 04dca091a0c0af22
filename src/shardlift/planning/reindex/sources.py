"""The comparison of a document's `_source` with that of its copy: token by token, with numbers as text."""

import json
from collections.abc import Iterator
from typing import NamedTuple


class _Number(NamedTuple):
    text: str


class _Object(NamedTuple):
    pairs: list[tuple[str, object]]


class Token(NamedTuple):
    """A part of a document, and the full name of its field. `kind` is `string`, `number`, `key` or `syntax`."""

    field: str
    kind: str
    text: str


_DECODER = json.JSONDecoder(parse_float=_Number, parse_int=_Number, object_pairs_hook=_Object)


def iter_tokens(source: str) -> Iterator[Token]:
    return _iter_tokens(_DECODER.decode(source), "")


def _iter_tokens(value: object, field: str) -> Iterator[Token]:
    match value:
        case str(text):
            yield Token(field, "string", text)
        case _Number(text):
            yield Token(field, "number", text)
        case _Object(pairs):
            yield Token(field, "syntax", "{")
            for key, inner in pairs:
                name = f"{field}.{key}" if field else key
                yield Token(name, "key", key)
                yield from _iter_tokens(inner, name)
            yield Token(field, "syntax", "}")
        case list(items):
            yield Token(field, "syntax", "[")
            for inner in items:
                yield from _iter_tokens(inner, field)
            yield Token(field, "syntax", "]")
        case _:
            yield Token(field, "syntax", json.dumps(value))


def find_changed_field(original: str, copy: str) -> str | None:
    """Return the first field in which the copy differs. Whitespace and the spelling of escapes do not count."""
    if original == copy:
        return None
    pairs = zip(iter_tokens(original), iter_tokens(copy), strict=False)  # unequal documents differ before either ends
    return next((first.field or second.field for first, second in pairs if first != second), None)
