"""JVM options that make real engines start faster in tests.

They select the C1 compiler only, which saves a third of the CPU time, and disable heap pre-touching.
"""

from __future__ import annotations

import pytest

FAST_JVM_ENV = "SHARDLIFT_JVM_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch"


@pytest.fixture(autouse=True)
def quick_boots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(*FAST_JVM_ENV)
