"""Commands that Shardlift must refuse for an unsupported Compose project."""

from __future__ import annotations

from tests.support.compose.examples import (
    FAKE_NEW,
    SECRET,
)
from tests.support.compose.projects import NAME, Project

CHECK = ("check", NAME, "--to", FAKE_NEW, "--downtime")
UPGRADE = ("upgrade", *CHECK[1:], "--no-rehearse", "--watch")


def refuse(project: Project, reason: str, *words: str, code: int = 3) -> str:
    printed = project.assert_refused(reason, *(words or UPGRADE), code=code)
    assert SECRET not in printed
    return printed
