"""A failed start names its cause, and not only where to read it."""

from __future__ import annotations

import pytest

from shardlift.text.log_cause import cause_in

BOOT = "[2026-01-02T03:04:05,678][ERROR][o.o.b.OpenSearch] [a] uncaught exception in thread [main]"


@pytest.mark.parametrize(
    ("log", "cause"),
    [
        (
            [
                BOOT,
                "org.opensearch.StartupException: java.lang.IllegalArgumentException: unknown setting [path.dta]",
                "\tat org.opensearch.bootstrap.OpenSearch.init(OpenSearch.java:185)",
                "\t... 6 more",
                "[2026-01-02T03:04:05,700][INFO ][o.o.n.Node] [a] closed",
            ],
            ": java.lang.IllegalArgumentException: unknown setting [path.dta]",
        ),
        (
            [
                "java.lang.IllegalStateException: x",
                "Caused by: java.io.IOException: failed to obtain lock on /data",
                " at a",
            ],
            ": java.io.IOException: failed to obtain lock on /data",
        ),
        (["Error: Could not create the Java Virtual Machine."], ": Error: Could not create the Java Virtual Machine."),
        (["[2026-01-02T03:04:05,700][INFO ][o.o.n.Node] [a] starting without errors", ""], ""),
        ([], ""),
    ],
)
def test_the_line_that_says_why(log: list[str], cause: str) -> None:
    assert cause_in(log) == cause
