"""Tests that printed commands and requests are safe to copy, even if they contain untrusted names."""

import ast
import re
from pathlib import Path
from urllib.parse import unquote

import pytest

import shardlift
import trials
from shardlift.messages.quoting import quote_name, request

_METHOD = r"(?:GET|HEAD|POST|PUT|PATCH|DELETE)"
# Matches a value in the path or as the body. `GET _tasks: ...` is the start of an error, which nobody copies.
_REQUEST = re.compile(rf"\b{_METHOD} (?:[^\s:]*\0|\S*[^\s:] \0)")
_SHELL = re.compile(r"^(?:sudo (?!on )|shardlift |curl |apt-get |dnf )[^:]*\0", re.MULTILINE)
_SPAN = re.compile(r"`([^`]*)`")
# These are not commands, or their value is a systemd unit name, which cannot contain shell metacharacters.
_HARMLESS = re.compile(r"\0( @-| @FILE|: true|: false)|(systemctl status|journalctl -u) \0|shardlift \0")

NAMES = [
    "orders",
    "%2a",
    "a b",
    "it's",
    "-rf",
    "a;touch seen;#",
    "$(touch seen)",
    "`touch seen`",
    "two\nlines",
    "\u202ex",
]


@pytest.mark.parametrize("name", NAMES)
def test_name_is_url_encoded_in_request(name: str) -> None:
    line = request("DELETE {}", name)
    assert unquote(line.removeprefix("DELETE ")) == name
    assert line.isprintable()
    assert " " not in line.removeprefix("DELETE ")


def test_name_with_special_characters_is_quoted() -> None:
    assert [quote_name(name) for name in ("data-1", "n1: sudo sh", 'a" \n')] == [
        "data-1",
        '"n1: sudo sh"',
        '"a\\" \\n"',
    ]


@pytest.mark.slow
def test_requests_and_commands_are_not_built_with_f_strings() -> None:
    """The `request` and `command` helpers encode and quote names, but an f-string does not."""
    files = sorted(file for package in (shardlift, trials) for file in Path(package.__file__).parent.rglob("*.py"))
    assert [
        f"{file.name}:{node.lineno}: {text}".replace("\0", "{}")
        for file in files
        for node in ast.walk(ast.parse(file.read_text("utf-8")))
        if isinstance(node, ast.JoinedStr) and _has_unquoted_value(text := _flatten_f_string(node))
    ] == []


def _flatten_f_string(node: ast.JoinedStr) -> str:
    """Return the f-string's text with NUL for each interpolated value, except for trusted module constants."""
    values = (part.value if isinstance(part, ast.FormattedValue) else part for part in node.values)
    return "".join(
        str(part.value)
        if isinstance(part, ast.Constant)
        else "X"
        if isinstance(part, ast.Name) and part.id.isupper()
        else "\0"
        for part in values
    )


def _has_unquoted_value(text: str) -> bool:
    spans = [span for span in _SPAN.findall(text) if "\0" in span and span != "\0"]
    return any(not _HARMLESS.search(fragment) for fragment in (*spans, *_REQUEST.findall(text), *_SHELL.findall(text)))


@pytest.mark.parametrize("text", ["DELETE \0", "PUT \0/_settings {}", "PUT _x \0", "sudo rm \0", "run `a \0`"])
def test_unquoted_values_in_commands_are_detected(text: str) -> None:
    assert _has_unquoted_value(text)
