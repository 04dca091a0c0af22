"""Mutations that inject bugs into index rebuilds, for the rebuild trials."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from shardlift.model import IndexBody
from shardlift.model.cluster_objects import Body, IndexLinks
from shardlift.planning.lifecycle_dates import find_policy_start_ms as find_real_start_ms
from shardlift.planning.reindex import policies
from shardlift.planning.reindex.series import SeriesCheck, SeriesDecision
from shardlift.reindex import creation, swap
from shardlift.reindex.disk_watch import DiskWatch
from shardlift.reindex.handover import RebuildHandover
from shardlift.reindex.requests import RebuildRequests
from shardlift.reindex.undo import RebuildUndo
from tests.support.clusters.mutations import MutationFactory
from tests.support.clusters.path_mutations import do_nothing


def check_only_identity_of_copy() -> Any:
    """Verify the copy once, and before each swap only check that it still exists."""

    class ExistingCopy(swap.IndexCopy):
        async def require_complete(self, original: IndexBody) -> None:
            await self._require_same_index()

    return patch.object(swap, "IndexCopy", ExistingCopy)


@contextmanager
def overlook_implicit_write_index() -> Iterator[None]:
    """Recognize a write index only by `is_write_index`, and date an index that has yet to roll over by its creation."""

    def is_explicit(_self: SeriesCheck, index: IndexBody, alias: str) -> bool:
        return index.aliases[alias].get("is_write_index") is True

    def find_start_ms(index: IndexLinks, policy: Body) -> int:
        return find_real_start_ms(index, policy) or int(index.settings["index.creation_date"])

    with (
        patch.object(SeriesCheck, "_is_write_index", is_explicit),
        patch.object(policies, "find_policy_start_ms", find_start_ms),
    ):
        yield


def roll_over_only_with_policy() -> Any:
    decide = SeriesCheck.decide

    def decide_by_policy(self: SeriesCheck, index: IndexBody) -> SeriesDecision:
        return decide(self, index) if "index.lifecycle.name" in index.settings else SeriesDecision()

    return patch.object(SeriesCheck, "decide", decide_by_policy)


@contextmanager
def accept_template() -> Iterator[None]:
    async def fetch_created(requests: RebuildRequests, _old: str, requested: IndexBody, _applied: object) -> IndexBody:
        return await requests.fetch_index(requested.name)

    async def add_no_shield(*_args: object) -> list[object]:
        return []

    with (
        patch.object(creation, "add_shield", add_no_shield),
        patch.object(creation, "require_requested_definition", fetch_created),
    ):
        yield


async def skip_move(*_args: object) -> str:
    return ""


REBUILD_MUTATIONS: Mapping[str, MutationFactory] = {
    "damaged copy is swapped in": check_only_identity_of_copy,
    "implicit write index is overlooked": overlook_implicit_write_index,
    "series without a policy is renamed": roll_over_only_with_policy,
    "template changes the copy": accept_template,
    "copy starts its policy again": lambda: patch.object(RebuildHandover, "_move_to_phase", skip_move),
    "write block is not removed": lambda: patch.object(RebuildUndo, "_allow_writes", do_nothing),
    "disks are not watched": lambda: patch.object(DiskWatch, "require_room", do_nothing),
}
