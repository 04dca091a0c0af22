"""Tests that each view has the commands of the way back, and that those of a simulated cluster work."""

import html
import re
import shlex
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def test_commands_are_in_the_verbose_view_and_the_report_and_work(books, tmp_path: Path) -> None:
    code, out, err = books("upgrade", "books", "--to", "3.4.0", "--watch")
    (hint,) = re.findall(r"(?m)^ +shardlift (task show .*)$", out + err)
    assert (code, "snapshot restore" in out + err) == (0, False)
    steps = books(*shlex.split(hint))[1].partition("The way back to OpenSearch 2.19.4:")[2]
    commands = re.findall(r"(?m)^ +shardlift (.*)$", steps)

    assert books("task", "report", "books", str(tmp_path / "report.html"))[0] == 0
    report = html.unescape((tmp_path / "report.html").read_text())
    assert [f"<code>shardlift {line}</code>" in report for line in commands] == [True, True]

    results = [books(*shlex.split(line)) for line in commands]
    assert [code for code, _, _ in results] == [0, 0], results
    assert "Restored 5 indices" in results[-1][1]
