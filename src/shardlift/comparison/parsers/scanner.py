"""A scanner that splits a query file into request lines, JSON values and slow log entries.

An invalid entry never prevents the next one from being read.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from shardlift.comparison.parsers.curl import CurlRequest
from shardlift.comparison.parsers.entries import JsonEntry, RequestLine, Skip, SkippedEntry, UnusedPart, parse_json
from shardlift.comparison.parsers.script import ShellScript
from shardlift.comparison.parsers.slow_log import parse_log_line, parse_log_record
from shardlift.comparison.parsers.unused_parts import classify_header
from shardlift.comparison.parsers.variables import VALUE_MAX
from shardlift.model.comparison import Query

Entry = RequestLine | JsonEntry | SkippedEntry | Query

_METHODS = "GET|POST|PUT|DELETE|HEAD|PATCH"
_CURL_WORD = r"(?:[$%] )?(?:sudo )?curl(?:\.exe)?"
_REQUEST = re.compile(rf"({_METHODS})[ \t](?!-)((?:(?![ \t]\{{(?!\{{))[^\n])*)", re.IGNORECASE)
_NEXT_REQUEST = re.compile(rf"\n[ \t]{{0,80}}(?:{_METHODS}|{_CURL_WORD})[ \t]", re.IGNORECASE)
_UNINDENTED = re.compile(r'\n[^\s"}\],]')
_PARAMETERS = re.compile(r"\n[ \t]{0,80}([?&][^\n]*)")
_HTTP_HEADER = re.compile(r"\n[ \t]{0,80}(?:[A-Za-z][\w-]{0,80}:(?!\[)|#(?!##)|//)[^\n]*")
_DEFINITION = re.compile(r"@([\w.-]{1,80}) {0,9}=([^\n]*)")
_RESPONSE_HANDLER = re.compile(r"(?:>>!?|<>) [^\n]*|[<>] \{%(?:[^%{]|%(?!\})|\{(?!%))*%\}")  # JetBrains syntax
_VARIABLE = re.compile(r"\{\{ ?([\w.-]{1,80}) ?\}\}")
_JINJA_DEFAULT = re.compile(r"\{\{ ?\w{1,80} ?\| ?default ?\(([^()\n]{0,200})\)( ?\| ?tojson)?[ |a-z]{0,30}\}\}")
_OUTLINE = frozenset({'"operation-type"', '"method"', '"path"'})
_IGNORED = re.compile(r"[ \t\r\f\v\u00a0\ufeff]+|(?:#|//)[^\n]*")
_TOKEN = re.compile(
    r'"""(?P<long>(?:[^"]|"(?!""))*)"""'
    r'|"(?:[^"\\\n]|\\.?)*"?'
    r"|(?P<template>\{\{[^{}\n]{0,200}\}\}|\{%[^%\n]{0,200}%\}|\$\{\w{1,80}\})"
    r"|[^\"#/{}\[\],:\s]+|[\s\S]"
)
_BLOCK_COMMENTS = {"/*": "*/", "{#": "#}"}


def scan_entries(text: str) -> Iterator[Entry]:
    """Yield the entries of a query file, ignoring only blank lines, comments, separators and variable definitions."""
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    return _Scanner(_JINJA_DEFAULT.sub(_render_jinja_default, text)).iter_entries()


def scan_body(text: str, line: int) -> list[JsonEntry]:
    """Parse the JSON values in a request body, assigning the request's line number to each."""
    scanner = _Scanner(text)
    values = []
    while scanner.skip_to_entry():
        entry = scanner.read_value()
        values.append(JsonEntry(line, entry.value, entry.problem))
    return values


def _render_jinja_default(match: re.Match[str]) -> str:
    """Replace a Jinja expression with the value of its `default` filter.

    Rally and OpenSearch Benchmark use that value unless the user overrides it.
    """
    return match[1].replace("'", '"') if match[2] else match[1].strip("'\"")


def _convert_request(request: CurlRequest, line: int) -> RequestLine:
    bodies = [JsonEntry(line, problem=request.problem)] if request.problem else scan_body(request.body, line)
    return RequestLine(line, request.method, request.url, bodies, request.unused)


def _summarize_operation(tokens: Sequence[str]) -> dict[str, str] | None:
    """Extract the type, method and path of a templated benchmark operation, to determine whether it can be a search."""
    depth = 0
    fields = []
    for key, colon, value in zip(tokens, tokens[1:], tokens[2:], strict=False):
        depth += (key in {"{", "["}) - (key in {"}", "]"})
        if key in _OUTLINE and colon == ":":
            fields.append((depth, key.strip('"'), value.strip('"')))
    depths = [depth for depth, key, _ in fields if key == "operation-type"]
    operation_fields = [(key, value) for depth, key, value in fields if [depth] == depths]
    return dict(operation_fields) if operation_fields and len(operation_fields) == len(dict(operation_fields)) else None


@dataclass(slots=True)
class _Scanner:
    text: str
    position: int = 0
    line: int = 1
    _variables: dict[str, str] = field(default_factory=dict)
    _reread_until: int = 0
    _unclosed: set[str] = field(default_factory=set)
    _next_request: int = -1

    def iter_entries(self) -> Iterator[Entry]:
        script = ShellScript(self.text)
        while self.skip_to_entry():
            line = self.line
            if match := self._consume_match(_DEFINITION.match(self.text, self.position)):
                self._define_variable(match[1], self._resolve_variables(match[2].strip()))
            elif match := self._consume_match(_REQUEST.match(self.text, self.position)):
                yield self._read_request(line, match)
            elif logged := self._peek_log_entry():
                self._skip_line()
                yield SkippedEntry(line, logged) if isinstance(logged, Skip) else logged
            elif self.text.startswith("{%", self.position) and self._consume_match(
                _TOKEN.match(self.text, self.position)
            ):
                yield SkippedEntry(line, Skip.DIRECTIVE)
            elif self._consume_match(_RESPONSE_HANDLER.match(self.text, self.position)):
                yield SkippedEntry(line, Skip.NOT_A_SEARCH)
            elif self.text.startswith(("< ", "<@"), self.position):
                self._skip_line()
                yield JsonEntry(line, problem=Skip.EXTERNAL_BODY)
            elif script.has_command_at(self.position):
                yield from self._read_commands(script)
            elif self.text[self.position] in "{[":
                value = self.read_value()
                logged = parse_log_record(value.value, line)
                yield SkippedEntry(line, logged) if isinstance(logged, Skip) else logged or value
            else:
                self._skip_line()
                yield SkippedEntry(line, Skip.UNRECOGNIZED)

    def skip_to_entry(self) -> bool:
        """Advance to the next entry. Return False at the end of the text."""
        self._skip_comments()
        while self.text.startswith(("\n", ","), self.position):
            self._advance(self.position + 1)
            self._skip_comments()
        return self.position < len(self.text)

    def read_value(self) -> JsonEntry:
        """Read one JSON value.

        If the value is unterminated, rewind and end it at the first unindented line, so that it does not swallow the
        entries that follow.
        """
        start = self.position
        line = self.line
        value, is_closed = self._read_tokens()
        if is_closed or self.position <= self._reread_until:
            return value
        self._reread_until, self.position, self.line = self.position, start, line
        return self._read_tokens()[0]

    def _read_tokens(self) -> tuple[JsonEntry, bool]:
        first_line = self.line
        depth = 0
        has_template = False
        parts: list[str] = []
        opened: list[int] = []
        closed: list[int] = []
        while not (parts and (depth <= 0 or self._is_at_new_entry(parts[-1]))) and (
            token := self._consume_match(_TOKEN.match(self.text, self.position))
        ):
            lexeme = self._resolve_variables(token[0]) if token["long"] is None else json.dumps(token["long"])
            has_template |= bool(token["template"]) and lexeme == token[0]
            depth += (lexeme in {"{", "["}) - (lexeme in {"}", "]"})
            if lexeme == "{":
                opened.append(self.line)
            elif lexeme == "}" and opened:
                closed.append(opened.pop())
            if lexeme != "\n":
                parts.append(lexeme)
            self._skip_comments()
        if has_template:
            return JsonEntry(first_line, _summarize_operation(parts), Skip.VARIABLE), depth <= 0
        return parse_json(" ".join(parts), first_line, closed), depth <= 0

    def _is_at_new_entry(self, previous: str) -> bool:
        """Return whether a new entry starts at the current position, inside an unterminated JSON value."""
        if _NEXT_REQUEST.match(self.text, self.position) or self._peek_log_entry():
            return True
        if self.position < self._reread_until and _UNINDENTED.match(self.text, self.position):
            return True
        if not self.text.startswith("\n{", self.position) or self.text.startswith(("{%", "{{"), self.position + 1):
            return False
        return previous not in {"[", ",", ":"} and not previous.startswith("{%")

    def _peek_log_entry(self) -> Query | Skip | None:
        if self.position and self.text[self.position - 1] != "\n":
            return None
        return parse_log_line(self.text[self.position : self._find_line_end()], self.line)

    def _read_request(self, line: int, match: re.Match[str]) -> RequestLine:
        target = [" ".join(match[2].split()).partition(" #")[0].partition(" //")[0]]
        while continuation := self._consume_match(_PARAMETERS.match(self.text, self.position)):
            target.append(continuation[1].strip())
        unused: set[UnusedPart] = set()
        while header := self._consume_match(_HTTP_HEADER.match(self.text, self.position)):
            if not header[0].lstrip().startswith(("#", "//")):
                unused.update(classify_header(header[0]))
        url, _, version = "".join(target).partition(" HTTP/")
        if version.strip("0123456789. "):
            unused.add(UnusedPart.ESSENTIAL)
        return RequestLine(line, match[1], self._resolve_variables(url), unused=frozenset(unused))

    def _read_commands(self, script: ShellScript) -> Iterator[Entry]:
        if self._next_request < self.position:
            following = _NEXT_REQUEST.search(self.text, self.position)
            self._next_request = following.start() if following else len(self.text)
        entries, end = script.read_line(self.position, self._next_request)
        for position, entry in entries:
            self._advance(position)
            yield (SkippedEntry(self.line, entry) if isinstance(entry, Skip) else _convert_request(entry, self.line))
        self._advance(end)

    def _define_variable(self, name: str, value: str) -> None:
        self._variables[name] = value if len(value) <= VALUE_MAX else f"{{{{{name}}}}}"

    def _resolve_variables(self, text: str) -> str:
        return _VARIABLE.sub(lambda match: self._variables.get(match[1], match[0]), text) if self._variables else text

    def _skip_comments(self) -> None:
        while self._consume_match(_IGNORED.match(self.text, self.position)) or self._skip_block_comment():
            pass

    def _skip_block_comment(self) -> bool:
        closing = _BLOCK_COMMENTS.get(self.text[self.position : self.position + 2])
        if closing is None or closing in self._unclosed:
            return False
        if (end := self.text.find(closing, self.position + 2)) < 0:
            self._unclosed.add(closing)
            return False
        self._advance(end + len(closing))
        return True

    def _skip_line(self) -> None:
        self.position = self._find_line_end()

    def _find_line_end(self) -> int:
        end = self.text.find("\n", self.position)
        return len(self.text) if end < 0 else end

    def _consume_match(self, match: re.Match[str] | None) -> re.Match[str] | None:
        if match:
            self._advance(match.end())
        return match

    def _advance(self, end: int) -> None:
        self.line += self.text.count("\n", self.position, end)
        self.position = end
