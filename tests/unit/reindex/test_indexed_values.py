"""Tests that a copy replaces an index only if it has indexed the same values.

long/engines/test_rebuilt_dates.py and test_rebuilt_values.py use real nodes.
"""

from dataclasses import dataclass, field
from typing import Any

import pytest

from shardlift.errors import EngineError, RefusedError
from shardlift.model import EngineKind, Rebuild, Version
from shardlift.model.reindexing import ValueCount
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.rebuilds import convert_to_earlier_release, create_rebuilder
from tests.support.clusters.worlds import Crash, SimulationLab

VIRTUAL_TIME = True

ES_7 = make_sim_image("7.17.29", EngineKind.ELASTICSEARCH)
pytestmark = pytest.mark.lab(images=(ES_7,), runs=ES_7)
OLD, NEW = "index-0", "rebuilt-7-index-0"
REBUILD = Rebuild(OLD, NEW)
FIELDS = {
    "at": {"type": "date", "format": "YYYY-MM-dd"},
    "title": {"type": "text", "fields": {"raw": {"type": "keyword", "ignore_above": 4}}},
    "valid": {"type": "date_range"},
    "items": {"type": "nested", "properties": {"price": {"type": "float"}}},
}


@dataclass
class IndicesWithValues:
    """The simulated index API, in which the last sampled document has the given `values`, by index and field.

    `counts`, `long_values`: what a search for any value finds, and one for long keywords, by index and field.
    `source`, `words`: the text of every document, and the words that a search of each text field finds.
    `lagging_reads`: how many searches of the copy still find nothing.
    """

    real: Any
    values: dict[tuple[str, str], set[str]] = field(default_factory=dict)
    counts: dict[tuple[str, str], ValueCount] = field(default_factory=dict)
    long_values: dict[tuple[str, str], ValueCount] = field(default_factory=dict)
    source: str = "{}"
    words: dict[tuple[str, str], set[str]] = field(default_factory=dict)
    lagging_reads: int = 0
    forbids_nested: bool = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    async def fetch_indexed_values(self, name, documents, group):
        if self.forbids_nested and group.nested_path:
            raise EngineError("[joining] queries cannot be executed: search.allow_expensive_queries", status=400)
        if name == NEW and self.lagging_reads:
            self.lagging_reads -= 1
            return {}
        last = {key: frozenset(self.values.get((name, key), ())) for key in group.types}
        return await self.real.fetch_indexed_values(name, documents, group) | {documents[-1]: last}

    async def fetch_sources(self, _name, documents):
        return [self.source] * len(documents)

    async def count_word_matches(self, name, _documents, probes):
        return [int(not self.words.get((name, probe.field), set()).isdisjoint(probe.words)) for probe in probes]

    async def count_values(self, name, probes):
        return [
            (self.long_values if probe.longer_than else self.counts).get((name, probe.field), ValueCount())
            for probe in probes
        ]


async def rebuild(lab: SimulationLab, **behavior: Any) -> None:
    engine = lab.service.backend.open_engine(lab.cluster)
    engine.indices = IndicesWithValues(engine.indices, **behavior)
    await create_rebuilder(lab, engine).rebuild_index(REBUILD)


@pytest.fixture(autouse=True)
def index_from_6(lab: SimulationLab) -> None:
    index = lab.world.indices[OLD]
    index.created_on, index.mappings = Version(6, 8, 23), {"properties": FIELDS}


def list_writable_indices(lab: SimulationLab) -> dict[str, bool]:
    return {name: index.is_writable for name, index in lab.world.indices.items() if name != "index-1"}


@pytest.mark.parametrize("name", ["at", "title.raw", "valid", "items.price"])
@pytest.mark.parametrize("copied", [{"2019"}, set()], ids=["changed", "lost"])
async def test_original_is_kept_if_one_sampled_value_differs(lab: SimulationLab, name: str, copied: set[str]) -> None:
    calls: list[str] = []
    lab.fault = lambda _when, call, _where: calls.append(call)
    with pytest.raises(RefusedError, match=f"in {name}, for 1 of 200 "):
        await rebuild(lab, values={(OLD, name): {"2020"}, (NEW, name): copied})
    assert (list_writable_indices(lab), "replace_index" in calls) == ({OLD: True}, False)


async def test_original_is_kept_if_ignore_above_was_lowered(lab: SimulationLab) -> None:
    with pytest.raises(RefusedError, match=r"in title\.raw"):
        await rebuild(lab, values={(OLD, "title.raw"): {"Dracula"}})


async def test_original_is_kept_if_a_text_field_has_lost_the_words_of_another(lab: SimulationLab) -> None:
    with pytest.raises(RefusedError, match="a search of title finds 0 sampled documents instead of 1"):
        await rebuild(lab, source='{"title": "Emma", "author": "Austen"}', words={(OLD, "title"): {"Austen"}})


async def test_original_is_kept_if_copy_ignores_dates_outside_the_sample(lab: SimulationLab, wording) -> None:
    with pytest.raises(RefusedError) as raised:
        await rebuild(lab, counts={(OLD, "at"): ValueCount(5000), (NEW, "at"): ValueCount(4999)})
    assert f"{raised.value.message}\n{raised.value.remedy}" == wording
    assert list_writable_indices(lab) == {OLD: True}


@pytest.mark.parametrize("name", ["title", "title.raw", "valid", "items.price"])
async def test_original_is_kept_if_documents_outside_the_sample_lose_a_field(lab: SimulationLab, name: str) -> None:
    with pytest.raises(RefusedError, match=f"{name} has a value in 19997 documents instead of 20000"):
        await rebuild(lab, counts={(OLD, name): ValueCount(20_000), (NEW, name): ValueCount(19_997)})
    assert list_writable_indices(lab) == {OLD: True}


async def test_original_is_kept_if_a_document_loses_one_of_several_values(lab: SimulationLab) -> None:
    with pytest.raises(RefusedError, match="has 10 values instead of 11"):
        await rebuild(lab, counts={(OLD, "title.raw"): ValueCount(10, 11), (NEW, "title.raw"): ValueCount(10, 10)})


async def test_gained_values_do_not_hide_the_loss_of_long_ones(lab: SimulationLab) -> None:
    counts = {(OLD, "title.raw"): ValueCount(10, 10), (NEW, "title.raw"): ValueCount(5000, 5000)}
    with pytest.raises(RefusedError, match="more than 4 characters in 0 documents instead of 3"):
        await rebuild(lab, counts=counts, long_values={(OLD, "title.raw"): ValueCount(3)})


@pytest.mark.parametrize(
    "behavior",
    [
        {"values": {(OLD, "at"): {"2020"}, (NEW, "at"): {"2020", "2021"}, (NEW, "title.raw"): {"Emma"}}},
        {"counts": {(OLD, "at"): ValueCount(5000), (NEW, "at"): ValueCount(5000)}},
        {"counts": {(OLD, "title.raw"): ValueCount(10, 10), (NEW, "title.raw"): ValueCount(5000, 5000)}},
        {"values": {(OLD, "at"): {"2020"}, (NEW, "at"): {"2020"}}, "lagging_reads": 2},
        {"forbids_nested": True},
    ],
    ids=["mapped later", "ignored by both", "more values", "lagging replica", "no nested queries"],
)
async def test_correct_copy_is_accepted(lab: SimulationLab, behavior: dict[str, Any]) -> None:
    await rebuild(lab, **behavior)
    assert list_writable_indices(lab) == {NEW: True}
    assert lab.world.indices[NEW].mappings["properties"]["at"]["format"] == "uuuu-MM-dd"


async def test_original_is_kept_if_sample_cannot_be_read(lab: SimulationLab) -> None:
    with pytest.raises(EngineError, match="does not find the document"):
        await rebuild(lab, lagging_reads=10_000)
    assert list_writable_indices(lab) == {OLD: True}


async def test_inexact_pattern_is_refused_even_if_the_plan_had_none(lab: SimulationLab) -> None:
    lab.world.indices[OLD].mappings = {"dynamic_date_formats": ["yy-MM-dd"]}
    with pytest.raises(RefusedError, match="Joda"):
        await rebuild(lab)
    assert list_writable_indices(lab) == {OLD: True}


async def test_copy_with_joda_patterns_from_earlier_release_is_redone(lab: SimulationLab) -> None:
    def crash(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "begin_reindex"):
            lab.fault = lambda *_: None
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await rebuild(lab)
    lab.world.indices[NEW].mappings["properties"] = FIELDS
    convert_to_earlier_release(lab, new=NEW)
    await rebuild(lab)
    assert lab.world.indices[NEW].mappings["properties"]["at"]["format"] == "uuuu-MM-dd"
