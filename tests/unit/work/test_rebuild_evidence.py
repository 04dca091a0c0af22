"""Tests that a rebuild deletes an index only on evidence that the account's security filters cannot distort.

tests/real/test_filtered_accounts.py uses the real security plugin.
"""

from __future__ import annotations

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import pytest

from shardlift.errors import RefusedError, ShardliftError
from shardlift.model import IndexBody, Rebuild
from shardlift.model.read_filters import FilterKind, ReadFilter, ReadFilters
from shardlift.planning.paths.copy_evidence import find_filter_obstacle
from shardlift.simulator.reindexing import count
from shardlift.work.rebuild_index import Reindexing
from tests.support.clusters.worlds import Crash, Lab

VIRTUAL_TIME = True

WANTED = Rebuild("index-0", "rebuilt-2-index-0")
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

    async def read_filters(self) -> ReadFilters:
        return self.filters

    async def count_stored(self, name: str, primaries: int) -> int:
        return await self.real.count_stored(name, primaries) + self.hidden * (name == WANTED.index)


def open_account(lab: Lab, filters: ReadFilters, hidden: int = 0) -> tuple[Reindexing, RestrictedIndices]:
    lab.world.write()
    engine = lab.service.backend.engine(lab.cluster)
    indices = RestrictedIndices(engine.indices, filters, hidden)
    restricted: Any = SimpleNamespace(indices=indices, shards=engine.shards, nodes_with_load=engine.nodes_with_load)
    return Reindexing(restricted, lab.clock, lambda: None, lambda _copied, _total: None), indices


def assert_untouched(lab: Lab) -> None:
    assert {name: index.writable for name, index in lab.world.indices.items()} == {"index-0": True, "index-1": True}


def crash_after(lab: Lab, call: str) -> None:
    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", call):
            lab.fault = lambda *_: None
            raise Crash

    lab.fault = crash


@pytest.mark.parametrize("filters", [MASKED, ReadFilters(unknown="the security API is disabled")])
async def test_a_filtered_or_unknown_account_changes_nothing(lab: Lab, filters: ReadFilters) -> None:
    work, _ = open_account(lab, filters)
    effects: list[str] = []
    lab.fault = lambda _when, what, _where: effects.append(what)
    with pytest.raises(RefusedError):
        await work.rebuild(WANTED)
    assert not {"create_index", "block_writes"} & set(effects)
    assert_untouched(lab)


async def test_documents_that_no_role_explains_keep_the_old_index(lab: Lab) -> None:
    work, _ = open_account(lab, ReadFilters(), hidden=900)
    with pytest.raises(ShardliftError, match="was not deleted"):
        await work.rebuild(WANTED)
    assert_untouched(lab)


async def test_a_filter_that_is_added_during_the_copy_keeps_the_old_index(lab: Lab) -> None:
    work, indices = open_account(lab, ReadFilters())

    def add_filter(_when: str, what: str, _where: str) -> None:
        if what == "begin_reindex":
            indices.filters = MASKED

    lab.fault = add_filter
    with pytest.raises(RefusedError):
        await work.rebuild(WANTED)
    assert_untouched(lab)


async def test_a_filtered_account_removes_the_write_block_of_an_interrupted_rebuild(lab: Lab) -> None:
    work, indices = open_account(lab, ReadFilters())
    crash_after(lab, "block_writes")
    with pytest.raises(Crash):
        await work.rebuild(WANTED)
    indices.filters = MASKED
    with pytest.raises(RefusedError):
        await work.rebuild(WANTED)
    assert_untouched(lab)


async def test_a_copy_that_an_earlier_release_began_is_made_again(lab: Lab) -> None:
    work, _ = open_account(lab, ReadFilters())
    before = count(lab.world, WANTED.index)
    crash_after(lab, "begin_reindex")
    with pytest.raises(Crash):
        await work.rebuild(WANTED)
    unchecked = lab.world.indices["rebuilt-2-index-0"]
    del unchecked.mappings["_meta"]["shardlift"]["unfiltered"]
    await work.rebuild(WANTED)
    new = lab.world.indices["rebuilt-2-index-0"]
    assert new is not unchecked
    assert (count(lab.world, new.name), new.writable) == (before, True)


@pytest.mark.parametrize(
    ("pattern", "applies"),
    [("books", True), ("b?o*", True), ("lib*", True), ("/b.+/", True), ("${user.name}-*", True), ("orders-*", False)],
)
def test_a_filter_is_harmless_only_if_it_cannot_match_the_index_or_an_alias(pattern: str, applies: bool) -> None:
    filters = ReadFilters((ReadFilter(FilterKind.FIELDS, (pattern,)),))
    assert (find_filter_obstacle(IndexBody("books", aliases={"library": {}}), filters) is not None) is applies
    assert find_filter_obstacle(IndexBody(".ds-logs-000001", data_stream="logs"), filters) is not None
