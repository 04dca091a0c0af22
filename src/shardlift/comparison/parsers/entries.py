"""The entry types of a query file, and the reasons for skipping an entry."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

FILE_BYTES_MAX = 700 << 10
"""The maximum size of a query file, excluding slow log entries."""
_DEPTH_MAX = 150  # the engines allow 30 nested `bool` queries, with three levels each


class Skip(StrEnum):
    """The reason why an entry is skipped. A reason never quotes the file's content."""

    NOT_A_SEARCH = "not a search"
    OTHER_BODY = "body of a request that is not a search"
    OTHER_LOG = "log line that is not a search slow log entry"
    DIRECTIVE = "template directive"
    SHELL = "shell command that is not a search"
    SAME_SHAPE = "enough slow log entries of this shape were kept"
    SAMPLE_FULL = "the slow log has too many different shapes"
    TRUNCATED = "truncated slow log entry"
    INVALID_JSON = "invalid JSON"
    INVALID_COMMAND = "curl command without a URL or a closing quote"
    OTHER_COMMAND = "possible search that is not a curl command with one URL"
    OTHER_PATH = "search with an unsupported path"
    OTHER_LAYOUT = "slow log entry with an unsupported layout"
    TOO_DEEP = f"nested more than {_DEPTH_MAX} levels deep"
    UNRECOGNIZED = "not a request, JSON or a slow log entry"
    NO_BODY = "no search follows this header"
    VARIABLE = "contains an unresolved variable or template expression"
    EXTERNAL_BODY = "the body comes from another file or from code"
    OTHER_LANGUAGE = "SQL, PPL, EQL and ES|QL are not supported"
    UNUSED_PART = "an unrecognized or repeated part could be its body, index or parameters"
    POINT_IN_TIME = "a point in time hides its index"
    TYPOGRAPHY = "curl command with a no-break space, or a typographic dash or quote"
    ENCODING = "contains undecodable characters; save the file as UTF-8"


class UnusedPart(StrEnum):
    """A kind of part that an entry has and its query lacks. All but `ESSENTIAL` only cause a note."""

    ESSENTIAL = "what could be the body, the index or a parameter"
    KEY = "extra JSON keys"
    HEADER = "HTTP headers"
    ARGUMENT = "unknown curl arguments"
    DELIVERY = "options that control the delivery of the response, such as scroll and timeout"


HARMLESS = frozenset(
    {
        Skip.NOT_A_SEARCH,
        Skip.OTHER_BODY,
        Skip.OTHER_LOG,
        Skip.DIRECTIVE,
        Skip.SHELL,
        Skip.SAME_SHAPE,
    }
)
"""The skip reasons that cannot hide a query that the operator wanted to compare."""


class JsonObject(dict[str, Any]):
    """A JSON object that records the line on which it starts, and whether a key was repeated."""

    line = 0
    has_duplicate_keys = False


@dataclass(frozen=True, slots=True)
class JsonEntry:
    """A parsed JSON value, or the reason (`problem`) why it cannot be used."""

    line: int
    value: Any = None
    problem: Skip | None = None


@dataclass(frozen=True, slots=True)
class RequestLine:
    """An HTTP request line in a query file.

    If `bodies` is None, the request's body, if it has one, is in the entries that follow.
    """

    line: int
    method: str
    target: str
    bodies: Sequence[JsonEntry] | None = None
    unused: frozenset[UnusedPart] = frozenset()


@dataclass(frozen=True, slots=True)
class SkippedEntry:
    line: int
    reason: Skip


def parse_json(text: str, line: int, object_lines: Sequence[int] = ()) -> JsonEntry:
    """Parse one JSON value.

    `object_lines` gives the starting line number of each JSON object in the text, ordered by closing brace.
    """
    lines = iter(object_lines)

    def attach_line_number(pairs: list[tuple[str, Any]]) -> JsonObject:
        json_object = JsonObject(pairs)
        json_object.line = next(lines, line)
        json_object.has_duplicate_keys = len(json_object) < len(pairs)
        return json_object

    try:
        value = json.loads(
            text, strict=False, parse_constant=str, object_pairs_hook=attach_line_number if object_lines else None
        )
    except ValueError:
        return JsonEntry(line, problem=Skip.INVALID_JSON)
    except RecursionError:
        return JsonEntry(line, problem=Skip.TOO_DEEP)
    too_deep = text.count("{") + text.count("[") > _DEPTH_MAX and _is_nested_too_deeply(value)
    return JsonEntry(line, problem=Skip.TOO_DEEP) if too_deep else JsonEntry(line, value)


def _is_nested_too_deeply(value: Any) -> bool:
    level = [value]
    for _ in range(_DEPTH_MAX):
        containers = [
            item.values() if isinstance(item, dict) else item for item in level if isinstance(item, dict | list)
        ]
        level = [inner for container in containers for inner in container]
    return bool(level)
