"""Real engines in tests boot with the quick compiler alone (a third less processor time) and an untouched heap."""

from __future__ import annotations

import pytest

QUICK = "SHARDLIFT_JVM_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch"


@pytest.fixture(autouse=True)
def quick_boots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(*QUICK)
