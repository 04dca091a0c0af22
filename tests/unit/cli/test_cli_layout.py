"""Tests for terminal layout: word wrapping, narrow tables, and keeping copyable commands on one line."""

from __future__ import annotations

import io

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rich.cells import cell_len
from rich.console import Console

from shardlift.cli.display.layout import PIPE_WIDTH, Sheet
from shardlift.text.remedy import advise, get_commands

COLUMNS = ["NODE", "ADDRESS", "ZONE", "EMPTY", "NOW"]
ROWS = [("es-1", "10.0.0.1:9200", "a", None, "elected master, so it goes last"), ("es-2", "10.0.0.2:9200", "b", "", "")]


def sheet(width: int, encoding: str = "utf-8") -> Sheet:
    return Sheet(Console(width=width, file=io.TextIOWrapper(io.BytesIO(), encoding)))


def lines(made: Sheet) -> list[str]:
    return [line.plain for line in made.lines]


def test_fields_wrap_below_their_value_and_leave_out_nothing_but_empty_ones():
    fields = {"health": "green, with 42 indices on three nodes", "task": None, "zones": ["a", "b"], "left": 0}
    assert lines(sheet(30).fields(fields)) == [
        "health  green, with 42 indices",
        "        on three nodes",
        "zones   a, b",
        "left    0",
    ]


def test_a_command_or_a_request_gets_a_line_of_its_own_however_long():
    put = 'PUT orders/_settings {"index.blocks.write": null}'
    said = advise("after `task pause`, run `shardlift reindex production --for 3.8`; or `{}`, then try again", put)
    assert lines(sheet(28).text(said, lead="remedy: ")) == [
        "remedy: after `task pause`,",
        "        run",
        "  shardlift reindex production --for 3.8",
        "        or",
        f"  {put}",
        "        then try again",
    ]
    assert lines(sheet(PIPE_WIDTH).text(said)) == [said]


@pytest.mark.parametrize("name", ["first DELETE /books then", "first `rm -rf /srv/books` then"])
def test_a_name_is_never_laid_out_as_a_command(name):
    request = "PUT _ingest/pipeline/clean {}"
    for said in (f"the pipeline {name} is missing in this cluster", advise("{} is missing: `{}`", name, request)):
        own_lines = [line for line in lines(sheet(40).text(said)) if line.startswith("  ")]
        assert own_lines == [f"  {one}" for one in get_commands(said)]


def test_a_narrow_table_wraps_then_drops_columns_and_at_last_becomes_blocks():
    assert lines(sheet(48).table(COLUMNS, ROWS, drop=["ADDRESS"])) == [
        "NODE  ADDRESS        ZONE  NOW",
        "es-1  10.0.0.1:9200  a     elected master, so it",
        "                           goes last",
        "es-2  10.0.0.2:9200  b",
    ]
    assert lines(sheet(44).table(COLUMNS, ROWS, drop=["ADDRESS", "ZONE"]))[:2] == [
        "NODE  ZONE  NOW",
        "es-1  a     elected master, so it goes last",
    ]
    assert lines(sheet(44).table(COLUMNS, ROWS))[3:6] == [
        "now      elected master, so it goes last",
        "",
        "node     es-2",
    ]


def test_a_terminal_without_utf_8_gets_other_marks():
    assert lines(sheet(80).headline("trouble", "logs is red.")) == ["✗ logs is red."]
    assert lines(sheet(80, "ascii").headline("trouble", "logs is red.")) == ["x logs is red."]


@settings(derandomize=True, max_examples=100, deadline=None)
@given(st.lists(st.text("ab-.日", min_size=1, max_size=30), max_size=30), st.integers(20, 80))
def test_wrapping_keeps_each_word_and_only_one_word_may_be_too_wide(words, width):
    made = lines(sheet(width).text(" ".join(words), indent=2))
    assert " ".join(made).split() == words
    assert all(cell_len(line) <= width or len(line.split()) == 1 for line in made)
