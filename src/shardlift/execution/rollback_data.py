"""Deletion of rollback data from the hosts once a rollback is no longer possible."""

from functools import partial

from shardlift.errors import DriverError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts, RollbackDriver, require_capability
from shardlift.model import Cluster, Node
from shardlift.store.rollback_journal import RollbackJournal
from shardlift.store.scheduling import ROLLBACK_DATA


async def delete_obsolete_rollback_data(journal: RollbackJournal, hosts: Hosts, cluster: Cluster) -> tuple[str, ...]:
    """Delete obsolete rollback data, and return a message for each host where that fails.

    After a failure, the undo log entry stays open for the next attempt.
    """

    async def delete_from_host(task_id: str, node: Node) -> str:
        journal.lease.check()
        try:
            await require_capability(hosts, RollbackDriver, "delete rollback data").delete_rollback_data(
                node, task_id=task_id
            )
        except DriverError as error:
            return f"the host of {node.name} still has rollback data: {error.message}"
        return ""

    leftovers: list[str] = []
    for change in await journal.list_unrestored_changes():
        if change.kind != ROLLBACK_DATA or (
            (rollback_data := await journal.load_rollback_data()) is not None
            and rollback_data.task_id == change.task_id
        ):
            continue
        failed = [
            line for line in await map_concurrently(cluster.nodes, partial(delete_from_host, change.task_id)) if line
        ]
        if not failed:
            await journal.mark_change_restored(change.id, "")
        leftovers += failed
    return tuple(leftovers)
