"""The cause of a failed snapshot, and the deletion of the files that it leaves behind."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import quote_name, to_printable
from shardlift.model import Cluster, ObservedSnapshot, SnapshotState
from shardlift.snapshots.repository import is_only_writer

_CAUSE_LENGTH_MAX = 400

_log = structlog.get_logger(__name__)


async def explain_incomplete_snapshot(engine: Engine, snapshot: ObservedSnapshot) -> str:
    """Say what is missing from a snapshot that has ended, and quote the engine's first cause."""
    problem = f"it is {snapshot.state}, with {snapshot.failed_shards} of {pluralize(snapshot.shards, 'shard')} missing"
    with suppress(EngineError):
        if causes := (await engine.restores.fetch_contents(snapshot.repository, snapshot.name)).failures:
            return f"{problem}: {to_printable(causes[0][:_CAUSE_LENGTH_MAX])}"
    return f"{problem}; {await locate_cause(engine, snapshot.name)}"


async def explain_vanished_snapshot(engine: Engine, name: str) -> str:
    """The engine keeps no trace of a snapshot whose failure it could not write to the repository."""
    problem = "the engine no longer lists it, so it has either failed without a record, or been deleted"
    return f"{problem}; {await locate_cause(engine, name)}"


async def locate_cause(engine: Engine, name: str) -> str:
    master = None
    with suppress(EngineError):
        master = await engine.fetch_elected_master()
    where = quote_name(master) if master else ""
    return f"for the cause, search for {quote_name(name)} in the log of the elected master {where}".rstrip()


async def delete_leftovers(
    cluster: Cluster, engine: Engine, repository: str, name: str, delete: Callable[[], Awaitable[None]]
) -> None:
    """Delete a snapshot of ours that has failed or was canceled, and then the files that no snapshot refers to.

    Both rewrite the repository's index, and could delete what another cluster is writing. So they need evidence that
    there is none. If the engine refuses, the next deletion of any snapshot removes most of these files.
    """
    try:
        found = (await engine.fetch_snapshots(repository, [name], indices=False)).get(name)
        if found is not None and found.state in {SnapshotState.SUCCESS, SnapshotState.RUNNING}:
            return
        if not await is_only_writer(cluster, engine, repository, name):
            _log.warning(
                "a failed snapshot's files stay, because another cluster may use its repository", snapshot=name
            )
            return
        if found is not None:
            await delete()
        await engine.clean_up_repository(repository)
    except EngineError as error:
        _log.warning("could not delete all files of a failed snapshot", snapshot=name, error=error.message)
