"""Commands that Shardlift must refuse for an unsupported Compose project."""

from __future__ import annotations

from tests.support.compose.examples import (
    FAKE_NEW,
    SECRET,
)
from tests.support.compose.projects import NAME, SampleProject

CHECK = ("check", NAME, "--to", FAKE_NEW, "--downtime")
UPGRADE = ("upgrade", *CHECK[1:], "--no-rehearse", "--watch")


def assert_command_refused(project: SampleProject, reason: str, *words: str, code: int = 3) -> str:
    output = project.assert_refused(reason, *(words or UPGRADE), code=code)
    assert SECRET not in output
    return output
