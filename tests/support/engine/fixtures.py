"""JVM options that make real engines start faster in tests.

They select the C1 compiler only, which saves a third of the CPU time, and disable heap pre-touching.
"""

from collections.abc import Iterator

import pytest

FAST_JVM_ENV = "SHARDLIFT_JVM_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch"


@pytest.fixture(scope="module", autouse=True)  # the options must also reach the clusters that a module's tests share
def quick_boots() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv(*FAST_JVM_ENV)
        yield
