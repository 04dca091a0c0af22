"""Tests for the line that reports a rehearsal, and for what `restart` prints before its task starts."""

import json
from dataclasses import dataclass, field

import pytest
from rich.text import Text

from shardlift.cli.commands.restart_start import preview_restart_and_hold, start_restart
from shardlift.cli.connection.session import Session
from shardlift.cli.display.announcements import announce_stages
from shardlift.hosts.activity import Activities, record_stage
from shardlift.model import Finding, Rehearsal, Severity
from shardlift.model.finding import Timing
from shardlift.model.rehearsal_results import describe_rehearsals

_PASSED = Rehearsal(starts=True)
_FAILED = Rehearsal(starts=False, cause="unknown setting")
_WARNING = Finding("node_restarts", Severity.WARN, "h1", "it failed", _FAILED.cause, "fix it", timing=Timing.AFTERWARD)


@pytest.mark.parametrize(
    ("first", "description"),
    [
        (_PASSED, "passed on 2 nodes"),
        (_FAILED, "failed on h1 (unknown setting); passed on 1 node"),
        (Rehearsal(starts=None, cause="no memory"), "inconclusive on h1 (no memory); passed on 1 node"),
        (Rehearsal(starts=True, unchecked_reason="no room"), "inconclusive on h1 (no room); passed on 1 node"),
        (_PASSED.with_missing_files("no certs"), "inconclusive on h1 (no certs); passed on 1 node"),
        (_FAILED.with_missing_files("no certs"), "inconclusive on h1 (unknown setting; no certs); passed on 1 node"),
    ],
)
def test_only_a_complete_copy_that_starts_counts_as_passed(first: Rehearsal, description: str) -> None:
    assert describe_rehearsals({"h1": first, "h2": _PASSED}) == description


@pytest.mark.parametrize(
    ("line", "symbol"),
    [
        ("Download: OpenSearch 3.4.0 is on all hosts", "✓"),
        ("Rehearsal: passed on 3 nodes", "✓"),
        ("Rehearsal: failed on h1 (unknown setting); passed on 2 nodes", "✗"),
        ("Rehearsal: inconclusive on h1 (no memory)", "!"),
        ("Rehearsal: did not pass", "!"),  # from an older server, like the next one
        ("Rehearsal: passed on only 2 of 3 nodes", "!"),
    ],
)
def test_only_a_successful_stage_has_a_tick(line: str, symbol: str, monkeypatch, capsys) -> None:
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "80", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)
    announce_stages(Session(WarningServer()), [line])
    assert Text.from_ansi(capsys.readouterr().err).plain.strip() == f"{symbol} {line}"


@pytest.mark.parametrize(
    ("first", "second", "kept"),
    [
        ("passed on 1 node", "passed on 1 node earlier", "passed on 1 node"),
        ("passed on 1 node", "inconclusive on h1 (no memory)", "inconclusive on h1 (no memory)"),
        ("inconclusive on h1 (no memory)", "passed on 1 node", "passed on 1 node"),
    ],
)
def test_repeated_rehearsal_keeps_its_first_line_only_if_both_passed(first: str, second: str, kept: str) -> None:
    with Activities().record("one") as progress:
        record_stage(f"Rehearsal: {first}")
        record_stage(f"Rehearsal: {second}")
    assert progress.stages == [f"Rehearsal: {kept}"]


@dataclass
class WarningServer:
    """A server that has one warning about each restart with a rehearsal. `plan` is None if its check blocks."""

    plan: dict | None = field(default_factory=dict)
    bodies: list[dict] = field(default_factory=list)
    name: str = "the test's server"

    def send_with_progress(self, _path: str, body: bytes, _meanwhile: object) -> tuple[int, bytes]:
        self.bodies.append(json.loads(body))
        findings = [_WARNING.as_dict()] if self.bodies[-1].get("rehearse") else []
        return 200, json.dumps({"plan": self.plan, "findings": findings, "stages": []}).encode()


def test_restart_prints_the_warnings_of_its_task(capsys) -> None:
    start_restart(Session(WarningServer()), "books", {"rehearse": True})
    assert _WARNING.evidence in capsys.readouterr().err


def test_preview_shows_the_warning_of_the_rehearsal_and_the_start_does_not_repeat_it(capsys) -> None:
    session = Session(WarningServer())
    preview_restart_and_hold(session, "books", {"rehearse": True})
    assert _WARNING.evidence in capsys.readouterr().err
    start_restart(session, "books", {"rehearse": True})
    assert _WARNING.evidence not in capsys.readouterr().err


def test_preview_does_not_rehearse_a_restart_that_is_blocked_anyway() -> None:
    server = WarningServer(plan=None)
    preview_restart_and_hold(Session(server), "books", {"rehearse": True})
    assert server.bodies == [{}]
