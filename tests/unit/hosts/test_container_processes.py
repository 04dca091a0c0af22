"""Tests for selecting the engine processes in a container that must be signaled directly."""

import pytest

from shardlift.hosts.compose.shutdown import parse_shell_started_engine_pids

CASES = {
    "process 1, with Performance Analyzer": ("1 0 engine\n8 1 shell\n9 8 agent\n20 0 shell", []),
    "tini and a launcher": ("1 0 other\n7 1 engine\n60 7 engine", []),
    "an entry script without exec": ("1 0 shell\n9 1 agent\n10 1 engine", ["10"]),
    "a shell around tini and a launcher": ("1 0 shell\n6 1 other\n7 6 engine\n60 7 engine", ["7"]),
    "process IDs that were reused while they were read": ("5 6 other\n6 5 other\n7 6 engine", []),
    "no bash": ("OCI runtime exec failed", []),
}


@pytest.mark.parametrize("case", CASES)
def test_only_engine_processes_wrapped_by_shell_are_selected(case: str) -> None:
    listing, expected = CASES[case]
    assert parse_shell_started_engine_pids(listing) == expected
