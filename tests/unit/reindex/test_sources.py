"""Tests that a copy replaces an index only if its documents have the same `_source`."""

import json
from dataclasses import dataclass
from typing import Any

import pytest

from shardlift.engine.raw_sources import decode_with_raw_sources, format_bulk_entry
from shardlift.errors import RefusedError
from shardlift.model.reindexing import DocumentKey
from shardlift.model.system_indices import IndexDocument
from shardlift.planning.reindex.sources import find_changed_field
from shardlift.simulator.entities import MIB
from tests.support.clusters.rebuilds import NEW, OLD, REBUILD, assert_unchanged, create_rebuilder

VIRTUAL_TIME = True


@pytest.mark.parametrize(
    ("original", "copy", "changed"),
    [
        ('{"a": 1234.123456789012345678}', '{"a":1234.1234567890124}', "a"),
        ('{"a": {"b": [1.10]}}', '{"a": {"b": [1.1]}}', "a.b"),
        ('{"a": 1e3}', '{"a": 1000.0}', "a"),
        ('{"a": 1}', '{"a": "1"}', "a"),
        ('{"a": true}', '{"a": "true"}', "a"),
        ('{"a": [1]}', '{"a": 1}', "a"),
        ('{"a": 1, "b": 2}', '{"b": 2, "a": 1}', "a"),
        ('{"a": 1}', '{"a": 1, "b": null}', "b"),
        ('{"a": "\\u00e9",\n "b": {}}', '{"a":"é","b":{}}', None),
    ],
)
def test_first_changed_field_is_found(original: str, copy: str, changed: str | None) -> None:
    assert find_changed_field(original, copy) == changed


def test_response_keeps_the_text_of_each_source() -> None:
    sources = ['{"n": 1.10,\n"_source":{"big": ' + "9" * 5000 + "}}", '{"text": "\\"_source\\":{"}']
    hits = ",".join(f'{{"_id":"\\"_source\\":{{","_source":{source}}}' for source in sources)
    assert [hit["_source"] for hit in decode_with_raw_sources(f'{{"hits":[{hits}]}}')["hits"]] == sources


def test_bulk_entry_has_two_lines() -> None:
    assert format_bulk_entry({"index": {}}, '{"n":\n1.10}').splitlines() == ['{"index": {}}', '{"n": 1.10}']


def test_system_documents_differ_in_the_text_of_a_number_but_not_in_their_layout() -> None:
    document = IndexDocument("1", '{"a": 1.10, "b": 2}')
    assert document == IndexDocument("1", '{"b":2,"a":1.10}')
    assert document != IndexDocument("1", '{"a": 1.1, "b": 2}')


@dataclass
class RewritingIndices:
    """The simulated index API, in which one document of the copy has a different source."""

    real: Any
    document: DocumentKey
    source: str | None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    async def sample_shard(self, _name, shard, _size, *, is_random):
        return [DocumentKey(f"{'random' if is_random else 'first'} of {shard}")]

    async def fetch_sources(self, name, documents):
        return [self.source if (name, key) == (NEW, self.document) else json.dumps({"n": 1}) for key in documents]


async def rebuild(lab, size_bytes: int, document: str, source: str | None) -> None:
    lab.world.indices[OLD].copy_bytes = size_bytes
    engine = lab.service.backend.open_engine(lab.cluster)
    engine.indices = RewritingIndices(engine.indices, DocumentKey(document), source)
    await create_rebuilder(lab, engine).rebuild_index(REBUILD)


@pytest.mark.parametrize("source", ['{"n": 2}', None], ids=["changed", "missing"])
async def test_every_document_of_a_small_index_is_compared(lab, source: str | None, wording) -> None:
    with pytest.raises(RefusedError) as raised:
        await rebuild(lab, 2 * MIB, "4095", source)
    assert f"{raised.value.message}\n{raised.value.remedy}" == wording
    assert_unchanged(lab)


@pytest.mark.parametrize("document", ["first of 0", "random of 1"])
async def test_each_shard_of_a_large_index_is_compared(lab, document: str) -> None:
    with pytest.raises(RefusedError, match=document):
        await rebuild(lab, 20 * MIB, document, "{}")
