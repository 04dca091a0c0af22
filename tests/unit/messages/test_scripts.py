"""Tests that a script does the same as one line, and as the lines that an operator pastes."""

import io
import random
import subprocess

import pytest
from rich.console import Console

from shardlift.cli.display.layout import PIPE_WIDTH, OutputBuffer
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.messages.scripts import build_script, comment, format_script

FRAGMENTS = (*"'\"\\$`#!\n\t ", "; ", "; do ", "; fi", " { ", " || ", "$(touch seen)", ': "a"', "long" * 9)
LOOP = build_script(
    (
        "cd /",
        comment("The second name fails."),
        "for name in one two three; do",
        'test "$name" != two || fail "this name is not acceptable: $name"',
        'echo "done with $name"',
        "done",
    )
)


def test_script_is_shown_with_one_command_on_each_line(wording):
    assert "\n".join(format_script(LOOP, 50)) == wording


@pytest.mark.parametrize("width", [40, 80])
def test_names_stay_quoted_in_both_forms(tmp_path, width):
    generator = random.Random(width)
    names = ["".join(generator.choices(FRAGMENTS, k=generator.randint(1, 6))) for _ in range(300)]
    line = build_script(command("printf %s, {0} {0}", name) for name in names)
    lines = format_script(line, width)
    assert (line.isprintable(), len(lines) > len(names)) == (True, True)
    for form in (line, "\n    ".join(lines)):
        output = subprocess.check_output(["bash", "-c", form], cwd=tmp_path, text=True)
        assert output == "".join(f"{name},{name}," for name in names)
    assert not list(tmp_path.iterdir())


def test_error_ends_script_but_not_interactive_shell(tmp_path):
    pasted = "\n".join((*format_script(LOOP, 40), "echo code $?"))
    options = {"env": {"HOME": str(tmp_path)}, "start_new_session": True, "stderr": subprocess.DEVNULL}
    output = subprocess.check_output(["bash", "--norc", "-i"], input=pasted, text=True, **options)
    assert output == "done with one\ncode 1\n"


@pytest.mark.parametrize("line", ["", "GET a; b", "bash -ec 'a; b", "bash -ec 'a; b' && c", "bash -ec 'a; b'$HOME"])
def test_other_commands_are_shown_unchanged(line):
    assert format_script(line, 40) == [line]


@pytest.mark.parametrize("width", [80, PIPE_WIDTH])
def test_script_inside_sentence_gets_its_own_lines(width):
    output = OutputBuffer(Console(file=io.StringIO(), width=width)).text(advise("run `{}`. Then wait", LOOP))
    expected = ["run", *map(str.strip, format_script(LOOP, 78)), "Then wait"]
    assert [line.plain.strip() for line in output.lines] == expected
