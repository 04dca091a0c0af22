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
from shardlift.model.rehearsal_results import build_rehearsal_stage, describe_rehearsals

_PASSED = Rehearsal(starts=True)
_FAILED = Rehearsal(starts=False, cause="unknown setting")
_INCONCLUSIVE = Rehearsal(starts=None, cause="no memory")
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
    ("first", "second", "symbol"),
    [(_PASSED, _PASSED, "✓"), (_PASSED, _INCONCLUSIVE, "!"), (_PASSED, _FAILED, "✗"), (_INCONCLUSIVE, _FAILED, "✗")],
)
def test_only_a_successful_stage_has_a_tick(first, second, symbol: str, monkeypatch, capsys) -> None:
    stage = build_rehearsal_stage({"h1": first, "h2": second}, "1 s")
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "100", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)
    announce_stages(Session(WarningServer()), [stage.as_dict()])
    assert Text.from_ansi(capsys.readouterr().err).plain.strip() == f"{symbol} {stage}"


@pytest.mark.parametrize(
    ("first", "second", "kept"), [(_PASSED, _PASSED, 0), (_PASSED, _INCONCLUSIVE, 1), (_INCONCLUSIVE, _PASSED, 1)]
)
def test_repeated_rehearsal_keeps_its_first_line_only_if_both_passed(first, second, kept: int) -> None:
    stages = [build_rehearsal_stage({"h1": first}, "1 s"), build_rehearsal_stage({"h1": second}, "2 s")]
    with Activities().record("one") as progress:
        for stage in stages:
            record_stage(stage)
    assert progress.stages == [stages[kept]]


@dataclass
class WarningServer:
    """A server that has one warning about each restart with a rehearsal. `plan` is None if its check blocks."""

    plan: dict | None = field(default_factory=dict)
    bodies: list[dict] = field(default_factory=list)
    name: str = "the test's server"

    def send_with_progress(self, _path: str, body: bytes, _meanwhile: object) -> tuple[int, bytes]:
        self.bodies.append(json.loads(body))
        findings = [_WARNING.as_dict()] if self.bodies[-1].get("rehearse") else []
        return 200, json.dumps({"plan": self.plan, "findings": findings, "stage_results": []}).encode()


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
