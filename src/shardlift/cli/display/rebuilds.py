"""Following a started rebuild, which this process runs if there is no server."""

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from shardlift.cli.connection.session import Session
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.operations import wait_for_operation_or_abort
from shardlift.cli.display.output import make_stderr_console, print_json, print_notice
from shardlift.errors import ShardliftError
from shardlift.messages.rebuilds import (
    UPDATE_DELETION_JOBS,
    describe_snapshot_location,
    describe_snapshot_retention,
)
from shardlift.model.job import JobKind
from shardlift.timing.deadlines import Deadline

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_ABORT_TIMEOUT_S = 150.0  # a job waits up to two minutes for an unreachable cluster
_POLL_INTERVAL_S = 0.2
_UNFINISHED_CLEANUP = (
    "the cleanup is not finished, so an index may still reject writes. Keep its write block and its rebuilt- copy, and "
    "run the command again"
)


def run_rebuild(session: Session, cluster_id: str, start: Callable[[], api.OperationDocument]) -> api.OperationDocument:
    """Follow the rebuild that `start` returns until it ends. Ctrl-C stops it. Raises its error."""
    with session.run_cluster_tasks(cluster_id, [JobKind.REINDEX]):
        operation = start()
        try:
            return wait_for_operation_or_abort(
                session.get_client(),
                operation,
                "stopping the rebuild and allowing writes again; a swap that was already sent is completed ...",
                "the indices that were already rebuilt are kept. Run the command again for the rest",
                _UNFINISHED_CLEANUP,
            )
        except ShardliftError as error:
            failure = error  # an operation fails before its cleanup, for which only a regular end of the block waits
    raise failure


def follow_rebuild(session: Session, rebuild: api.ControlledRebuild, *, as_json: bool) -> int:
    client, cluster_id = session.get_client(), rebuild["cluster_id"]
    operation = run_rebuild(session, cluster_id, lambda: client.get("clusters", cluster_id, "reindex"))
    if as_json:
        print_json(operation)
    else:
        print_rebuild_results(operation, f"Finished the rebuild of {rebuild['subject']}.")
    return 0


def follow_stopped_rebuild(session: Session, stopped: api.ControlledRebuild, *, as_json: bool) -> int:
    """Wait until the indices of a stopped rebuild accept writes again, and return the exit code."""
    client, cluster_id = session.get_client(), stopped["cluster_id"]
    print_notice("stopping the rebuild, and allowing writes again; a swap that was already sent is completed ...")
    with session.run_cluster_tasks(cluster_id):  # without a server, nothing else would do that
        deadline = Deadline(_ABORT_TIMEOUT_S, time.monotonic)
        operation = client.get("clusters", cluster_id, "reindex")
        while operation["status"] == "RUNNING" and not deadline.has_expired():
            client.sleep(_POLL_INTERVAL_S)
            operation = client.get("clusters", cluster_id, "reindex")
    if as_json:
        print_json(operation)
    elif operation["status"] == "RUNNING":
        print_notice(_UNFINISHED_CLEANUP)
    else:
        print_rebuild_results(operation, f"Stopped the rebuild of {stopped['subject']}.")
    return int(operation["status"] == "RUNNING")


def print_rebuild_results(operation: api.OperationDocument, headline: str) -> None:
    results = operation["results"]
    output = OutputBuffer(make_stderr_console()).add_headline("ok", headline)
    renamed = [result for result in results if result["new"] not in {None, result["index"]}]
    for result in renamed:
        output.text(f"{result['index']} is now {result['new']}", indent=2)
    if renamed:
        output.text(UPDATE_DELETION_JOBS)
    if operation["snapshots"]:
        output.add_blank_line().text("Snapshots from before the rebuild:")
        for snapshot in operation["snapshots"]:
            output.text(describe_snapshot_location(snapshot["name"], snapshot["repository"]), indent=2)
        output.text(describe_snapshot_retention(operation["subject"]))
    for result in results:
        if result["warning"]:
            output.add_headline("warn", f"{result['warning']}.")
    output.print()
