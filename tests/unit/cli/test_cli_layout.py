"""Tests for terminal layout: word wrapping, narrow tables, and keeping copyable commands on one line."""

import io

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rich.cells import cell_len
from rich.console import Console

from shardlift.cli.display.layout import PIPE_WIDTH, OutputBuffer
from shardlift.messages.remedy import advise, get_commands

COLUMNS = ["NODE", "ADDRESS", "ZONE", "EMPTY", "NOW"]
ROWS = [("es-1", "10.0.0.1:9200", "a", None, "elected master, so it goes last"), ("es-2", "10.0.0.2:9200", "b", "", "")]


def make_sheet(width: int, encoding: str = "utf-8") -> OutputBuffer:
    return OutputBuffer(Console(width=width, file=io.TextIOWrapper(io.BytesIO(), encoding)))


def get_lines(output: OutputBuffer) -> list[str]:
    return [line.plain for line in output.lines]


def test_fields_wrap_with_indent_and_empty_fields_are_omitted():
    fields = {"health": "green, with 42 indices on three nodes", "task": None, "zones": ["a", "b"], "left": 0}
    assert get_lines(make_sheet(30).add_fields(fields)) == [
        "health  green, with 42 indices",
        "        on three nodes",
        "zones   a, b",
        "left    0",
    ]


def test_commands_and_requests_are_never_wrapped():
    put = 'PUT orders/_settings {"index.blocks.write": null}'
    message = advise("after `task pause`, run `shardlift reindex production --for 3.8`; or `{}`, then try again", put)
    assert get_lines(make_sheet(28).text(message, lead="remedy: ")) == [
        "remedy: after `task pause`,",
        "        run",
        "  shardlift reindex production --for 3.8",
        "        or",
        f"  {put}",
        "        then try again",
    ]
    assert get_lines(make_sheet(PIPE_WIDTH).text(message)) == [message]


@pytest.mark.parametrize("name", ["first DELETE /books then", "first `rm -rf /srv/books` then"])
def test_name_is_never_formatted_as_command(name):
    request = "PUT _ingest/pipeline/clean {}"
    for message in (f"the pipeline {name} is missing in this cluster", advise("{} is missing: `{}`", name, request)):
        own_lines = [line for line in get_lines(make_sheet(40).text(message)) if line.startswith("  ")]
        assert own_lines == [f"  {command}" for command in get_commands(message)]


def test_narrow_table_wraps_then_drops_columns_then_uses_vertical_layout():
    assert get_lines(make_sheet(48).add_table(COLUMNS, ROWS, drop=["ADDRESS"])) == [
        "NODE  ADDRESS        ZONE  NOW",
        "es-1  10.0.0.1:9200  a     elected master, so it",
        "                           goes last",
        "es-2  10.0.0.2:9200  b",
    ]
    assert get_lines(make_sheet(44).add_table(COLUMNS, ROWS, drop=["ADDRESS", "ZONE"]))[:2] == [
        "NODE  ZONE  NOW",
        "es-1  a     elected master, so it goes last",
    ]
    assert get_lines(make_sheet(44).add_table(COLUMNS, ROWS))[3:6] == [
        "now      elected master, so it goes last",
        "",
        "node     es-2",
    ]


def test_non_utf8_terminal_uses_ascii_symbols():
    assert get_lines(make_sheet(80).add_headline("trouble", "logs is red.")) == ["✗ logs is red."]
    assert get_lines(make_sheet(80, "ascii").add_headline("trouble", "logs is red.")) == ["x logs is red."]


@pytest.mark.slow
@settings(derandomize=True, max_examples=100, deadline=None)
@given(st.lists(st.text("ab-.日", min_size=1, max_size=30), max_size=30), st.integers(20, 80))
def test_wrapping_preserves_words_and_respects_width(words, width):
    wrapped = get_lines(make_sheet(width).text(" ".join(words), indent=2))
    assert " ".join(wrapped).split() == words
    assert all(cell_len(line) <= width or len(line.split()) == 1 for line in wrapped)
