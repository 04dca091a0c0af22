"""Tests for commands on the local machine."""

import uvloop

from shardlift.hosts.local.connections import LocalConnections


def test_command_that_closes_its_input_early_reports_its_own_result() -> None:
    """Waiting for the prompt gives the command the head start that it can also get on a busy machine."""
    running = LocalConnections().execute(
        "here", "exec <&-; sleep 0.05; echo done; exit 3", b"unread", ("prompt", "yes")
    )

    result = uvloop.run(running)

    assert (result.code, result.stdout) == (3, b"done\n")
