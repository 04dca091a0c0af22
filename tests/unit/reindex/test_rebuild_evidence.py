"""Tests that a rebuild deletes an index only on evidence that the account's security filters cannot distort.

tests/real/test_filtered_accounts.py uses the real security plugin.
"""

from dataclasses import dataclass
from typing import Any

import pytest

from shardlift.errors import RefusedError, ShardliftError
from shardlift.model import IndexBody, Rebuild
from shardlift.model.read_filters import FilterKind, ReadFilter, ReadFilters
from shardlift.planning.reindex.copy_evidence import find_filter_obstacle
from shardlift.reindex.rebuilder import IndexRebuilder
from shardlift.simulator.reindexing import count_documents
from tests.support.clusters.rebuilds import convert_to_earlier_release, create_rebuilder
from tests.support.clusters.worlds import Crash, SimulationLab

VIRTUAL_TIME = True

REBUILD = Rebuild("index-0", "rebuilt-2-index-0")
MASKED = ReadFilters((ReadFilter(FilterKind.MASKING, ("index-*",), "auditors"),))


@dataclass
class RestrictedIndices:
    """The simulated index API, as seen by an account with the given `filters`.

    `hidden`: the number of documents that appear only in the index statistics.
    """

    real: Any
    filters: ReadFilters
    hidden: int = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    async def fetch_read_filters(self) -> ReadFilters:
        return self.filters

    async def count_stored_documents(self, name: str, primaries: int) -> int:
        return await self.real.count_stored_documents(name, primaries) + self.hidden * (name == REBUILD.index)


def make_restricted_rebuilder(
    lab: SimulationLab, filters: ReadFilters, hidden: int = 0
) -> tuple[IndexRebuilder, RestrictedIndices]:
    lab.world.write()
    engine = lab.service.backend.open_engine(lab.cluster)
    engine.indices = indices = RestrictedIndices(engine.indices, filters, hidden)
    return create_rebuilder(lab, engine), indices


def assert_indices_unchanged(lab: SimulationLab) -> None:
    assert {name: index.is_writable for name, index in lab.world.indices.items()} == {"index-0": True, "index-1": True}


def inject_crash_after(lab: SimulationLab, call: str) -> None:
    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", call):
            lab.fault = lambda *_: None
            raise Crash

    lab.fault = crash


@pytest.mark.parametrize("filters", [MASKED, ReadFilters(unknown_reason="the security API is disabled")])
async def test_rebuild_is_refused_if_account_may_have_read_filters(lab: SimulationLab, filters: ReadFilters) -> None:
    rebuilder, _ = make_restricted_rebuilder(lab, filters)
    effects: list[str] = []
    lab.fault = lambda _when, effect, _where: effects.append(effect)
    with pytest.raises(RefusedError):
        await rebuilder.rebuild_index(REBUILD)
    assert not {"create_index", "block_writes"} & set(effects)
    assert_indices_unchanged(lab)


async def test_old_index_is_kept_if_it_has_hidden_documents(lab: SimulationLab, wording) -> None:
    rebuilder, _ = make_restricted_rebuilder(lab, ReadFilters(), hidden=900)
    with pytest.raises(ShardliftError) as raised:
        await rebuilder.rebuild_index(REBUILD)
    assert raised.value.message == wording
    assert_indices_unchanged(lab)


async def test_old_index_is_kept_if_filter_is_added_during_reindex(lab: SimulationLab) -> None:
    rebuilder, indices = make_restricted_rebuilder(lab, ReadFilters())

    def add_filter(_when: str, what: str, _where: str) -> None:
        if what == "begin_reindex":
            indices.filters = MASKED

    lab.fault = add_filter
    with pytest.raises(RefusedError):
        await rebuilder.rebuild_index(REBUILD)
    assert_indices_unchanged(lab)


async def test_refused_rebuild_removes_write_block_of_interrupted_run(lab: SimulationLab) -> None:
    rebuilder, indices = make_restricted_rebuilder(lab, ReadFilters())
    inject_crash_after(lab, "block_writes")
    with pytest.raises(Crash):
        await rebuilder.rebuild_index(REBUILD)
    indices.filters = MASKED
    with pytest.raises(RefusedError):
        await rebuilder.rebuild_index(REBUILD)
    assert_indices_unchanged(lab)


async def test_reindex_started_by_older_release_is_redone(lab: SimulationLab) -> None:
    rebuilder, _ = make_restricted_rebuilder(lab, ReadFilters())
    before = count_documents(lab.world, REBUILD.index)
    inject_crash_after(lab, "begin_reindex")
    with pytest.raises(Crash):
        await rebuilder.rebuild_index(REBUILD)
    unchecked = lab.world.indices["rebuilt-2-index-0"]
    convert_to_earlier_release(lab, "unfiltered", "max_seq_nos", "swapping")
    await rebuilder.rebuild_index(REBUILD)
    new = lab.world.indices["rebuilt-2-index-0"]
    assert new is not unchecked
    assert (count_documents(lab.world, new.name), new.is_writable) == (before, True)


@pytest.mark.parametrize(
    ("pattern", "applies"),
    [("books", True), ("b?o*", True), ("lib*", True), ("/b.+/", True), ("${user.name}-*", True), ("orders-*", False)],
)
def test_security_read_filter_blocks_rebuild_if_it_can_match_index_or_alias(pattern: str, applies: bool) -> None:
    filters = ReadFilters((ReadFilter(FilterKind.FIELDS, (pattern,)),))
    assert (find_filter_obstacle(IndexBody("books", aliases={"library": {}}), filters) is not None) is applies
    assert find_filter_obstacle(IndexBody(".ds-logs-000001", data_stream="logs"), filters) is not None
