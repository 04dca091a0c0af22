"""The precondition for deleting an original index: it has not changed, and its copy is complete and on disk.

Hours can pass between the copy and the deletion, and another process may resume the rebuild. Nothing that an earlier
check has found therefore counts, and every attempt to delete an original calls `require_deletable`.
"""

from collections import Counter
from dataclasses import dataclass
from typing import Protocol

from shardlift.errors import ShardliftError
from shardlift.messages.formatting import pluralize
from shardlift.model import IndexBody
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.planning.reindex.copy_evidence import UNFILTERED_ACCOUNT
from shardlift.planning.reindex.definitions import has_same_mappings_and_policy
from shardlift.planning.reindex.ism_handover import find_ism_change
from shardlift.planning.reindex.known_parts import find_definition_obstacle
from shardlift.planning.reindex.marker import get_rebuild_marker
from shardlift.planning.reindex.policies import is_replacing_index
from shardlift.reindex.requests import POLL_INTERVAL_S, RebuildRequests

_PRIMARY_TIMEOUT_S = 120.0
_REPLICA_TIMEOUT_S = 1800.0
_EXPLAIN = "find the cause with GET _cluster/allocation/explain, fix it, then try again"


class UnusableCopyError(ShardliftError):
    """The copy must not replace the original."""


class OutdatedCopyError(UnusableCopyError):
    """The copy may lack changes that another client has made."""

    def __init__(self, cause: str) -> None:
        super().__init__(
            f"another client {cause}, so the rebuilt index may be out of date",
            remedy="try again, and do not modify the index until it has been rebuilt",
        )


class PolicyAtWorkError(UnusableCopyError):
    """A policy is working on the original, as during a shrink. That ends by itself."""


class DamagedCopyError(UnusableCopyError):
    """The copy lacks shards or documents."""

    def __init__(self, original: str, damage: str, remedy: str) -> None:
        super().__init__(f"{damage}, so {original} was not deleted", remedy=remedy)


class Copy(Protocol):
    """The place that holds the documents of an original."""

    async def require_complete(self, original: IndexBody) -> None:
        """Raise UnusableCopyError unless at least as many documents as the original has are durably stored."""


async def require_deletable(
    requests: RebuildRequests, original: IndexBody, max_seq_nos: list[int] | None, copy: Copy | None
) -> IndexBody:
    """Return the original as it is now, or raise UnusableCopyError if deleting it could lose data.

    `max_seq_nos` were read under the write block, before the documents were copied. They are None only if an earlier
    release has replaced a backing index without recording them. `copy` is None if the documents are not needed. Raises
    EngineError if a fact is unknown.
    """
    if copy is None:
        return await _fetch_same_index(requests, original)
    await _require_unchanged(requests, original, max_seq_nos)  # otherwise the copy would be blamed for a later write
    await copy.require_complete(original)
    return await _require_unchanged(requests, original, max_seq_nos)  # the copy may have taken long


async def _fetch_same_index(requests: RebuildRequests, original: IndexBody) -> IndexBody:
    current = await requests.indices.fetch_index(original.name)
    if current is None or (current.uuid, current.data_stream) != (original.uuid, original.data_stream):
        raise OutdatedCopyError(f"deleted or replaced {original.name}")
    return current


async def _require_unchanged(
    requests: RebuildRequests, original: IndexBody, max_seq_nos: list[int] | None
) -> IndexBody:
    name = original.name
    if ILM_POLICY in original.settings and is_replacing_index(await requests.indices.fetch_policy_step(name)):
        raise PolicyAtWorkError(f"ILM has begun to replace {name}", remedy="try again when that has finished")
    current = await _fetch_same_index(requests, original)
    if not has_same_mappings_and_policy(original, current):
        raise OutdatedCopyError(f"changed the mapping or the lifecycle policy of {name}")
    if obstacle := find_definition_obstacle(current):
        raise UnusableCopyError(f"{name} was not deleted, because {obstacle.reason}", remedy=obstacle.remedy)
    if not current.is_write_blocked:
        raise OutdatedCopyError(f"removed the write block on {name}")
    if max_seq_nos not in (None, await requests.indices.fetch_max_seq_nos(name, original.primaries)):
        raise OutdatedCopyError(f"wrote to {name} while its write block was removed")
    return current


@dataclass(frozen=True, slots=True)
class IndexCopy:
    """A copy that is an index in the same cluster. With `waits`, its shards get some time to start."""

    requests: RebuildRequests
    index: IndexBody
    waits: bool = True

    async def require_complete(self, original: IndexBody) -> None:
        indices, name = self.requests.indices, self.index.name
        await self.wait_for_shards(original)
        await indices.flush(name)  # its translog may be asynchronous
        stored = await indices.count_stored_documents(original.name, original.primaries)
        copied = await indices.count_stored_documents(name, original.primaries)
        if copied < stored:  # it has more if a nested field was mapped after documents with that field were indexed
            shortage = f"the shards of {name} store {pluralize(copied, 'document')} instead of {stored}"
            if await indices.count(name) == await indices.count(original.name):  # filters do not affect statistics
                raise DamagedCopyError(
                    original.name, f"{shortage}, because the account cannot read them all", UNFILTERED_ACCOUNT
                )
            raise DamagedCopyError(original.name, shortage, "check the logs of the data nodes, then try again")
        await self._require_same_policy(original)
        await self._require_same_index()

    async def _require_same_policy(self, original: IndexBody) -> None:
        handover = get_rebuild_marker(self.index).ism_handover
        if handover and (
            change := find_ism_change(original.name, handover, await self.requests.engine.ism.read(original.name))
        ):
            raise PolicyAtWorkError(f"{change}, so its copy was not used", remedy="try again")

    async def _require_same_index(self) -> None:
        current = await self.requests.indices.fetch_index(self.index.name)
        if current is None or current.uuid != self.index.uuid:
            raise OutdatedCopyError(f"deleted {self.index.name}")

    async def wait_for_shards(self, original: IndexBody, *, replicas: bool = True) -> None:
        """Wait until each shard has a started primary. With `replicas`, it needs as many copies as in the original."""
        clock, name = self.requests.clock, self.index.name
        start_s = clock.elapsed_s()
        while True:  # bounded by the timeouts
            waited_s = clock.elapsed_s() - start_s
            await self.requests.retry(self._require_same_index)
            shards = await self.requests.retry(self.requests.engine.fetch_shards)
            started = Counter(copy.group for copy in shards if copy.is_serving)
            numbers = range(original.primaries)
            if lost := [shard for shard in numbers if not started[name, shard]]:
                damage, timeout_s = f"shard {lost[0]} of {name} has no started primary", _PRIMARY_TIMEOUT_S
            elif replicas and any(started[name, shard] < started[original.name, shard] for shard in numbers):
                damage, timeout_s = f"replicas of {name} have not started", _REPLICA_TIMEOUT_S
            else:
                return
            if not self.waits or waited_s >= timeout_s:
                raise DamagedCopyError(original.name, damage, _EXPLAIN)
            await clock.sleep(POLL_INTERVAL_S)
