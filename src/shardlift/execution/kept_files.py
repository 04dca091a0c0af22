"""Deletion of rollback data from the hosts once a rollback is no longer possible."""

from __future__ import annotations

from functools import partial

from shardlift.errors import DriverError
from shardlift.hosts.at_once import on_each
from shardlift.hosts.protocol import Hosts, Keeper, able
from shardlift.model import Cluster, Node
from shardlift.store.turns import KEPT
from shardlift.store.way_back import WayBackJournal


async def free_kept_files(journal: WayBackJournal, hosts: Hosts, cluster: Cluster) -> tuple[str, ...]:
    """Delete obsolete rollback data, and return a message for each host where that fails.

    After a failure, the undo log entry stays open for the next attempt.
    """

    async def free(key: str, node: Node) -> str:
        journal.lease.check()
        try:
            await able(hosts, Keeper, "delete rollback data").free_kept(node, key=key)
        except DriverError as error:
            return f"the host of {node.name} still has rollback data: {error.message}"
        return ""

    left: list[str] = []
    for change in await journal.open_changes():
        if change.kind != KEPT or ((kept := await journal.kept()) is not None and kept.task_id == change.task_id):
            continue
        failed = [line for line in await on_each(cluster.nodes, partial(free, change.task_id)) if line]
        if not failed:
            await journal.change_restored(change.id, "")
        left += failed
    return tuple(left)
