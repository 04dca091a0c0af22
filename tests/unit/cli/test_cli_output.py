"""Tests that untrusted values cannot control the terminal, forge output lines, or be interpreted as markup."""

import asyncio
import json
import os
import pty
from dataclasses import replace

import pytest
import structlog

from shardlift.access.audit import REFUSED, AuditEntry
from shardlift.backends.composite import open_home_service
from shardlift.cli.display import output
from shardlift.cli.display.findings import add_findings
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.logging_setup import configure_logs
from shardlift.cli.main import run
from shardlift.config.settings import load_settings
from shardlift.errors import UsageError
from shardlift.messages.formatting import format_duration
from tests.support.clusters.samples import FINDING
from tests.support.hostile_text import ATTACK, is_terminal_safe

ESCAPED = r"a\x1b[2J\x1b]0;owned\x07\x9b31m\r\nerror: forged\u202egnp\u2066 \u2028 [red]b[/] [/] \x7f\udc80"


def test_audit_list_escapes_terminal_control_sequences(fast_home, monkeypatch, capsys) -> None:
    """The audit log stores the path of a refused request verbatim, so it can contain anything."""
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))

    async def record_malicious_request() -> None:
        async with open_home_service(load_settings()) as service:
            audit_entry = AuditEntry(
                door="css", actor=ATTACK[:-1], address="127.0.0.1", action="upgrade", subject=ATTACK[:-1]
            )
            await service.audit.record(audit_entry, REFUSED, "usage")

    asyncio.run(record_malicious_request())
    assert run(["audit", "list"]) == 0
    out, err = capsys.readouterr()
    assert is_terminal_safe(out + err)
    assert ESCAPED[:-6] in out
    assert len(out.splitlines()) == 2, "a heading and one record"
    assert run(["audit", "list", "--json"]) == 0
    text = capsys.readouterr().out
    assert is_terminal_safe(text)
    assert json.loads(text)["records"][0]["subject"] == ATTACK[:-1]


@pytest.mark.parametrize(
    "show",
    [
        lambda: output.print_fields({"name": ATTACK, "list": [ATTACK]}),
        lambda: output.print_table(["A"], [[ATTACK]], empty=""),
        lambda: output.print_table(["A"], [], empty=ATTACK),
        lambda: output.print_notice(ATTACK),
        lambda: output.print_json({"name": ATTACK}),
        lambda: output.print_error(UsageError(ATTACK, field="f", value=ATTACK, remedy=ATTACK), as_json=False),
    ],
)
def test_all_output_functions_escape_control_characters(show, capsys) -> None:
    show()
    out, err = capsys.readouterr()
    assert is_terminal_safe(out + err)
    assert "error: forged" not in (out + err).splitlines(), "a value must not start a new line"
    assert "[red]b[/]" in out + err


def test_emoji_codes_are_printed_literally(capsys) -> None:
    output.make_stdout_console().print("rack:red_circle:1", markup=False)
    assert capsys.readouterr().out == "rack:red_circle:1\n"


@pytest.mark.parametrize("as_json", [False, True])
def test_logs_escape_control_characters(capsys, as_json: bool) -> None:
    try:
        configure_logs(as_json=as_json)
        structlog.get_logger().warning("refused", path=ATTACK)
    finally:
        structlog.reset_defaults()
    err = capsys.readouterr().err
    assert is_terminal_safe(err)
    assert len(err.splitlines()) == 1


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (0.04, "0.0 s"),
        (59.6, "1 min"),
        (725, "12 min 5 s"),
        (7200, "2 h"),
        (100_000, "27 h 46 min"),
        (200_000, "2 d 7 h"),
    ],
)
def test_duration_has_at_most_two_units(seconds: float, words: str) -> None:
    assert format_duration(seconds) == words


def test_narrow_terminal_does_not_truncate_findings(monkeypatch) -> None:
    """The rule ID, reason and remedy must be printed in full even if they exceed the terminal width."""
    monkeypatch.setenv("COLUMNS", "80")
    main, terminal = pty.openpty()
    with os.fdopen(terminal, "w") as screen, os.fdopen(main, "r", newline="") as seen:
        monkeypatch.setattr("sys.stdout", screen)
        add_findings(
            OutputBuffer(output.make_stdout_console()), [replace(FINDING, reason="R" * 150, remedy="M" * 150).as_dict()]
        ).print()
        output.print_table(["A", "B"], [["a" * 70, "b" * 70]], empty="")
        screen.write("end\n")
        screen.flush()
        text = "".join(iter(seen.readline, "end\r\n"))
    for fragment in (FINDING.rule, "R" * 150, "M" * 150, "a" * 70, "b" * 70):
        assert fragment in text
