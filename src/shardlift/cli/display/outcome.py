"""The result of watching a task or an upgrade path."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.display.output import print_json, print_notice
from shardlift.messages.quoting import command

TASK_FIELDS = ("task_id", "status", "nodes_total", "nodes_completed", "bytes_moved", "eta_s", "blocked_by", "steps")
"""The documented fields of `upgrade --json` and `task watch --json`."""


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code and JSON output of a command.

    `document` is the output for --json, if any.
    `left_early` is true if the command stopped watching before the task or upgrade path finished.
    `error` holds the `error` and `message` fields that are added to the output if it left early.
    """

    code: int
    document: Mapping[str, Any] | None = None
    left_early: bool = False
    error: Document | None = None

    def report(self, *, as_json: bool) -> int:
        """Print the document if --json was given, and return the exit code."""
        if as_json and self.document is not None:
            print_json({**self.document, **(self.error or {})})
        return self.code


def add_task_fields(document: Mapping[str, Any], task: Mapping[str, Any] | None) -> Document:
    """Return the document with any missing `TASK_FIELDS` copied from the task.

    These fields are part of the documented JSON output, so they are set to None if there is no task.
    """
    return dict(document) | {name: (task or {}).get(name) for name in TASK_FIELDS if name not in document}


def report_breakages(client: NativeApiClient, clusters: Iterable[str]) -> int:
    """Print what tasks have left broken in these clusters, and return the exit code of a successful upgrade."""
    statuses = [client.get("clusters", cluster, "status") for cluster in clusters]
    for status in statuses:
        if status["broken"]:
            show = command("shardlift status {}", status["name"])
            print_notice(f"{status['name']} needs an operator: {'; '.join(status['broken'])}; see `{show}`")
    return int(any(status["broken"] for status in statuses))
