"""Tests for the log of commands run on hosts."""

import json
from pathlib import Path

from shardlift.hosts.ssh.command_log import CommandLog


def test_logs_changes_and_failures_but_not_status_polls(tmp_path: Path) -> None:
    log = CommandLog(tmp_path)
    agent = "/usr/local/sbin/shardlift-host"
    log("h1", (agent, "process", "opensearch.service"), 0, 0.1, "state\trunning\n")
    log("h1", (agent, "stop", "opensearch.service"), 0, 0.25, "")
    log("h2", (agent, "process", "opensearch.service"), None, 9.0, "Shardlift lost the connection to h2")
    log.close()
    lines = [json.loads(line) for line in (tmp_path / "host-commands" / "ssh.log").read_text("utf-8").splitlines()]
    assert [(line["host"], line["command"][1], line["exit_code"]) for line in lines] == [
        ("h1", "stop", 0),
        ("h2", "process", None),
    ]
    assert lines[1]["output"] == "Shardlift lost the connection to h2"
