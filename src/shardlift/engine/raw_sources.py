"""Decodes a response without its documents, whose numbers Python would round."""

import json
import re
from typing import Any

# In a string, the quotes would be escaped. A document's own keys are skipped with the document.
_SOURCE_KEY = re.compile(r'"_source" ?:\s{0,1000}(?=\{)')
_DECODER = json.JSONDecoder(parse_float=str, parse_int=str)


def decode_with_raw_sources(text: str) -> Any:
    """Decode JSON like `json.loads`, except that each `_source` becomes a string with its original text."""
    parts, position = list[str](), 0
    while key := _SOURCE_KEY.search(text, position):
        _, end = _DECODER.raw_decode(text, key.end())
        parts += (text[position : key.end()], json.dumps(text[key.end() : end]))
        position = end
    return json.loads("".join(parts) + text[position:])


def format_bulk_entry(action: object, source: str) -> str:
    """Return the two lines of a bulk request. In JSON, a line break can only be whitespace."""
    return f"{json.dumps(action)}\n{source.replace('\n', ' ')}\n"
