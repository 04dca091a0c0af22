"""Test scenarios for index rebuilds."""

import asyncio
import json
from dataclasses import replace
from typing import Any

import pytest

from shardlift.engine import calls, parsers
from shardlift.errors import EngineError
from shardlift.model import WRITE_BLOCK, EngineKind, IndexBody, Version
from shardlift.model.index_roles import IndexGrant, IndexRoles
from shardlift.model.read_filters import FilterKind, ReadFilter, ReadFilters
from shardlift.model.reindexing import CountProbe, DocumentKey, ValueCount, WordProbe
from shardlift.planning.reindex.index_conversion import (
    INSPECTED_MAPPING_PATHS,
    iter_unconvertible_parts,
    list_date_formats,
)
from shardlift.planning.reindex.indexed_fields import group_fields, list_indexed_fields
from tests.support.answers.recording import ADMIN, READER
from tests.support.answers.scene_context import SceneContext

_MAPPINGS = {"_meta": {"shardlift": {"rebuilds": "books"}}, "properties": {"page": {"type": "long"}}}
NEW = IndexBody("rebuilt-1-books", {"index.number_of_shards": "1", "index.number_of_replicas": "0"}, _MAPPINGS)


async def scene_rebuild(stage: SceneContext) -> None:
    """Copy an index and replace it with the copy. Without the reindex module, Shardlift copies the documents itself."""
    if not stage.facts.is_at_least("7.0.0"):  # Shardlift does not rebuild indices on older versions
        return
    indices = stage.admin.indices
    await stage.create_index("books", {}, pages=1, aliases={"shelf": {}})
    await stage.send_request(
        "PUT books/_doc/routed?routing=r&refresh=true&version=900&version_type=external", {"page": 9}
    )
    old = await indices.fetch_index("books")
    assert old is not None
    assert (old.settings["index.number_of_shards"], old.aliases, old.data_stream) == ("1", {"shelf": {}}, None)
    assert old.mappings == {"properties": {"page": {"type": "long"}}}
    assert (
        await indices.fetch_index("shelf"),
        await indices.fetch_index("nothing"),
        await indices.list_rebuilt_indices(),
    ) == (None, None, ())
    await indices.create(NEW)
    await indices.create(NEW)
    assert [(index.name, index.mappings["_meta"]) for index in await indices.list_rebuilt_indices()] == [
        (NEW.name, _MAPPINGS["_meta"])
    ]
    await indices.block_writes("books")
    await indices.block_writes("books")
    await indices.wait_for_writes("books")
    assert await indices.fetch_max_seq_nos("books", 1) == [10]
    task = await indices.start_reindex("books", NEW.name, 10_000)
    if stage.facts.reindex:
        await stage.wait_until(f"_tasks/{task}", lambda response: response["completed"])
    while (state := await indices.fetch_reindex_task(task)).running:  # noqa: ASYNC110  (no event to wait for)
        await asyncio.sleep(0.01)
    assert (state.copied, state.total, state.failure) == (11, 11, "")
    await indices.flush(NEW.name)
    assert await indices.count_stored_documents(NEW.name, 1) == 11, "a flush also updates the statistics"
    assert await indices.count(NEW.name) == 11
    await stage.wait_until(f"{NEW.name}/_doc/routed?routing=r", lambda document: document["_version"] == 900)
    await indices.put_settings("books", {WRITE_BLOCK: None})
    await indices.replace("books", NEW.name, {"books": {}, "shelf": {}})
    assert (await indices.fetch_index("books"), await indices.count("shelf")) == (None, 11)
    await indices.delete(NEW.name)
    await indices.delete(NEW.name)


async def scene_undo_or_swap(stage: SceneContext) -> None:
    """Only one of a swap and its undo succeeds, whichever comes first."""
    if not stage.facts.is_at_least("7.0.0"):
        return
    indices = stage.admin.indices
    await stage.create_index("books", {WRITE_BLOCK: True})
    await indices.create(NEW)
    await indices.delete_copy(NEW.name, "books", "guard")
    with pytest.raises(EngineError):
        await indices.replace("books", NEW.name, {"books": {}})
    old = await indices.fetch_index("books")
    assert old is not None
    assert (old.aliases, await indices.fetch_index(NEW.name)) == ({"guard": {}}, None)
    await indices.remove_alias("books", "guard")
    await indices.remove_alias("books", "guard")

    await indices.create(NEW)
    await indices.delete_standalone(NEW.name)
    await indices.create(NEW)
    await indices.add_alias(NEW.name, "shelf")
    await indices.replace("books", NEW.name, {"books": {}})
    with pytest.raises(EngineError):
        await indices.delete_copy(NEW.name, "books", "guard")
    with pytest.raises(EngineError):
        await indices.replace("books", NEW.name, {"books": {}})
    new = await indices.fetch_index(NEW.name)
    assert new is not None
    assert new.aliases == {"books": {}, "shelf": {}}


async def scene_rebuild_marker(stage: SceneContext) -> None:
    """Replace `_meta` without changing the rest of a mapping. An update raises `max_seq_no`, but not the count."""
    if not stage.facts.is_at_least("7.0.0"):
        return
    indices = stage.admin.indices
    mappings = {"enabled": False, "date_detection": False, "_routing": {"required": True}, "_meta": {"first": 1}}
    await stage.create_index("books", {}, mappings=mappings)
    for _ in range(2):
        await stage.send_request("PUT books/_doc/1?routing=r&refresh=true", {})
    assert (await indices.count_stored_documents("books", 1), await indices.fetch_max_seq_nos("books", 1)) == (1, [1])
    await indices.block_writes("books")
    before = await indices.fetch_index("books")
    assert before is not None
    updated = replace(before, mappings={**before.mappings, "_meta": {"shardlift": {"max_seq_nos": [1]}}})
    await indices.put_meta(updated)
    assert await indices.fetch_index("books") == updated


async def scene_rebuild_surroundings(stage: SceneContext) -> None:
    """Keep templates away from a new index, and find that an index has neither a follower nor a policy."""
    if not stage.facts.is_at_least("7.8.0"):
        return
    indices = stage.admin.indices
    await stage.send_request("PUT _template/strict", {"index_patterns": ["rebuilt-*"], "mappings": {"dynamic": False}})
    assert not await indices.has_template("shield")
    await indices.put_empty_template("shield", [NEW.name])
    assert await indices.has_template("shield")
    await indices.create(NEW)
    for _ in range(2):
        await indices.delete_template("shield")
    await stage.send_request("DELETE _template/strict")
    created = await indices.fetch_index(NEW.name)
    assert created is not None
    assert created.mappings == NEW.mappings
    assert await indices.list_followed_indices([NEW.name]) == frozenset(), "its own shards have leases"
    assert await indices.fetch_policy_step(NEW.name) is None


async def scene_indexed_values(stage: SceneContext) -> None:
    """Read doc values, the years of a date range, nested documents, and the numbers of values."""
    if not stage.facts.is_at_least("7.0.0"):
        return
    indices = stage.admin.indices
    day = {"type": "date", "format": "dd.MM.uuuu||epoch_millis", "ignore_malformed": True}
    fields = {
        "day": day,
        "title": {"type": "text", "fields": {"raw": {"type": "keyword"}}},
        "price": {"type": "float"},
        "loans": {"type": "nested", "properties": {"due": day, "period": {"type": "date_range"}}},
    }
    await stage.create_index("books", {"max_inner_result_window": 2}, mappings={"properties": fields})
    loans = [{"due": "01.02.2020", "period": {"gte": "2019-12-31", "lte": "2020-02-01"}}, {"due": "03.04.1960"}]
    first = {"day": "15.06.2020", "title": "Emma", "price": 1.5, "loans": loans}
    await stage.send_request("PUT books/_doc/1", first)
    await stage.send_request("PUT books/_doc/2?routing=r", {"day": 1_600_000_000_000_000, "loans": loans * 2})
    await stage.send_request("PUT books/_doc/3?refresh=true", {"day": "soon"})
    sample = await indices.sample_documents("books", 5)
    assert sample == [DocumentKey("1"), DocumentKey("2", "r"), DocumentKey("3")]
    index = await indices.fetch_index("books")
    assert index is not None
    values: dict[str, dict[str, frozenset[str]]] = {document.id: {} for document in sample}
    for group in group_fields(index, list_indexed_fields(index.mappings)):
        for document, found in (await indices.fetch_indexed_values("books", sample, group)).items():
            values[document.id] |= {field: texts for field, texts in found.items() if texts}
    assert values == {
        "1": {
            "day": {"2020-06-15T00:00:00.000000000Z"},
            "title.raw": {"Emma"},
            "price": {"1.5"},
            "loans.due": {"2020-02-01T00:00:00.000000000Z", "1960-04-03T00:00:00.000000000Z"},
            "loans.period": {"2019", "2020"},
        },
        "2": {"day": {"+52671-12-25T12:26:40.000000000Z"}},
        "3": {},
    }
    counted = [
        CountProbe("day", counts_values=True),
        CountProbe("loans.due", "loans", counts_values=True),
        CountProbe("loans.period", "loans"),
    ]
    assert [count[:2] for count in await indices.count_values("books", counted)] == [(2, 2), (6, 6), (3, 0)]
    lengths = [CountProbe("title.raw", longer_than=length) for length in (3, 4)]
    assert await indices.count_values("books", lengths) == [ValueCount(1, 0, DocumentKey("1")), ValueCount()]
    probes = [WordProbe("title", None, ("Emma", "Dune")), WordProbe("title", None, ("Dune",))]
    assert await indices.count_word_matches("books", sample, probes) == [1, 0]


async def scene_sources(stage: SceneContext) -> None:
    """List the documents of an index and of a shard, and read their sources by ID."""
    if not stage.facts.is_at_least("7.0.0"):
        return
    indices = stage.admin.indices
    await stage.create_index("books", {"number_of_shards": 1})
    await stage.send_request("PUT books/_doc/1", {"price": 1.5})
    await stage.send_request("PUT books/_doc/2?routing=r&refresh=true", {"pages": 2})
    documents = [DocumentKey("1"), DocumentKey("2", "r")]
    assert await indices.list_documents("books", 1) == documents
    assert await indices.sample_shard("books", 0, 1, is_random=False) == documents[:1]
    assert sorted(await indices.sample_shard("books", 0, 5, is_random=True)) == documents
    *sources, missing = await indices.fetch_sources("books", [*documents, DocumentKey("3")])
    assert ([json.loads(source or "") for source in sources], missing) == ([{"price": 1.5}, {"pages": 2}], None)


async def scene_read_filters(stage: SceneContext) -> None:
    """Count documents and detect the security filters that hide them from an account.

    Shard statistics include nested documents. Only OpenSearch's security plugin offers filters without a license.
    """
    indices = stage.admin.indices
    assert await indices.fetch_read_filters() == ReadFilters()
    if not stage.facts.is_at_least("7.0.0"):
        return
    await stage.create_index("books", {"number_of_shards": 2}, mappings={"properties": {"notes": {"type": "nested"}}})
    assert not await indices.has_only_empty_documents("books")
    await stage.send_request("PUT books/_doc/1?refresh=true", {})
    assert await indices.has_only_empty_documents("books")
    await stage.send_request("PUT books/_doc/2?refresh=true", {"notes": [{"page": 1}, {"page": 2}]})
    assert not await indices.has_only_empty_documents("books")
    assert (await indices.count("books"), await indices.count_stored_documents("books", 2)) == (2, 4)
    with pytest.raises(EngineError, match="2 of 3 primaries"):
        await indices.count_stored_documents("books", 3)
    if not stage.facts.secured:
        return
    read_filters = await stage.comparer.indices.fetch_read_filters()
    if stage.facts.engine is EngineKind.ELASTICSEARCH:
        assert read_filters == ReadFilters()
        return
    assert (read_filters.known, read_filters.unreadable_roles, bool(read_filters.unknown_reason)) == (
        (),
        ("compare", "shardlift"),
        True,
    )
    api, patterns = "_plugins/_security/api", ["bo*"]
    filters = {"dls": '{"match_none": {}}', "fls": ["~title"], "masked_fields": ["author"]}
    await stage.send_request(
        f"PUT {api}/roles/filtered", {"index_permissions": [{"index_patterns": patterns, **filters}]}
    )
    await stage.send_request(f"PUT {api}/rolesmapping/filtered", {"users": ["admin"]})
    assert await indices.fetch_read_filters() == ReadFilters(
        tuple(ReadFilter(kind, ("bo*",), "filtered") for kind in FilterKind)
    )
    assert (await indices.count("books"), await indices.count_stored_documents("books", 2)) == (0, 4)
    await stage.send_request(f"DELETE {api}/rolesmapping/filtered")
    await stage.send_request(f"DELETE {api}/roles/filtered")


async def scene_rebuild_forecast(stage: SceneContext) -> None:
    """Read the mapping parts and the roles with which a check predicts index rebuilds."""
    keyword, source = {"type": "keyword"}, {"excludes": ["notes"]}
    is_chained = not stage.facts.is_at_least("8.0.0", "3.0.0")
    raw = keyword | ({"fields": {"again": keyword}} if is_chained else {})
    day = {"type": "date", "format": "yy-MM", "locale": "de"}
    mappings = {
        "_source": source,
        "dynamic_date_formats": ["yy"],
        "dynamic_templates": [{"days": {"match": "d*", "mapping": day}}],
        "properties": {"title": keyword | {"fields": {"raw": raw}}, "strategy": keyword, "day": day},
    }
    typed = {"book": mappings, "_default_": {"properties": {"day": day | {"format": "MM"}}}}
    await stage.create_index("books", {}, mappings=mappings if stage.facts.is_at_least("7.0.0") else typed)
    parts = (await stage.reader.indices.fetch_mapping_parts(INSPECTED_MAPPING_PATHS))["books"]
    assert parts["_source"] == source
    assert list_date_formats(parts) == [
        ("day", "yy-MM", "de"),
        ("days", "yy-MM", "de"),
        ("dynamic_date_formats", "yy", ""),
    ]
    assert len(list(iter_unconvertible_parts(parts, EngineKind.ELASTICSEARCH, Version(8, 19, 0)))) == is_chained
    if not stage.facts.secured:
        assert await stage.admin.indices.fetch_roles() == IndexRoles()
    elif stage.facts.engine is EngineKind.OPENSEARCH:
        roles = await stage.admin.indices.fetch_roles()
        assert IndexGrant("all_access", "*", frozenset({"*"}), is_built_in=True) in roles.grants
        assert "shows the account no roles" in (await stage.upgrader.indices.fetch_roles()).read_error
    else:
        await _read_elasticsearch_roles(stage)


async def _read_elasticsearch_roles(stage: SceneContext) -> None:
    shows_keys = stage.facts.is_at_least("8.5.0")
    if shows_keys:
        role = {"indices": [{"names": ["books"], "privileges": ["read"]}]}
        await stage.send_request("POST _security/api_key", {"name": "app", "role_descriptors": {"app": role}})
    roles = await stage.admin.indices.fetch_roles()
    assert IndexGrant("superuser", "*", frozenset({"all"}), is_built_in=True) in roles.grants
    assert [[layer[0].pattern for layer in key.layers] for key in roles.api_keys] == [["books", "*"]] * shows_keys
    assert "security/role/get" in (await stage.upgrader.indices.fetch_roles()).read_error
    if shows_keys:
        await stage.send_request("DELETE _security/api_key", {"name": "app"})
        assert (await stage.admin.indices.fetch_roles()).api_keys == ()


async def scene_kibana_poll(stage: SceneContext) -> None:
    """Tell Kibana's poll for due tasks from its migration, which names the index instead of the alias."""
    if not stage.facts.reindex:
        return
    index, alias = "kibana_task_manager_001", ".kibana_task_manager"
    await stage.create_index(index, {}, 1, aliases={alias: {}})
    slowly = "_update_by_query?wait_for_completion=false&conflicts=proceed&scroll_size=1&requests_per_second=0.01"
    for name in (alias, index):
        await stage.send_request(f"POST {name}/{slowly}")
    assert len(parsers.parse_running_tasks(await stage.transports[READER].request(calls.RUNNING_WORK)) or ()) == 2
    assert len((await stage.reader.observe()).running_operations or ()) == 1
    await stage.send_request("POST _tasks/_cancel?actions=*byquery&wait_for_completion=true")


def _count_created(response: Any) -> int:
    return sum(task["status"]["created"] for task in response["tasks"])


async def scene_running_task(stage: SceneContext) -> None:
    """Find and cancel a slow reindex task, then query failed and unknown tasks."""
    if not stage.facts.reindex:
        return
    indices = stage.admin.indices
    await stage.create_index("books", {"number_of_shards": 2})
    await stage.send_request("POST books/_bulk?refresh=true", '{"index":{}}\n{"page":1}\n' * 3000)
    await indices.create(NEW)
    task = await indices.start_reindex("books", NEW.name, 1)
    await stage.wait_until("_tasks?actions=*reindex&group_by=none", lambda response: len(response["tasks"]) == 3)
    assert (await indices.find_reindex_task(NEW.name), await indices.find_reindex_task("other")) == (task, None)
    work = parsers.parse_running_tasks(await stage.transports[READER].request(calls.RUNNING_WORK))
    assert work == (f"indices:data/write/reindex (task {task})",)
    await stage.wait_until(
        "_tasks?actions=*reindex&group_by=none&detailed=true", lambda response: _count_created(response) == 2000
    )
    state = await indices.fetch_reindex_task(task)
    assert (state.running, state.copied, state.total) == (True, 2000, 3000)
    await indices.rethrottle(task, 2)
    await indices.cancel_reindex(task)
    await stage.wait_until(f"_tasks/{task}", lambda response: response["completed"])
    assert not (await indices.fetch_reindex_task(task)).running

    await stage.create_index("words", {})
    await stage.send_request("PUT words/_doc/1?refresh=true", {"page": "no number"})
    for old, message in (
        ("words", "mapper_parsing_exception: failed to parse field [page]"),
        ("nothing", "no such index"),
    ):
        task = await indices.start_reindex(old, NEW.name, 1000)
        await stage.wait_until(f"_tasks/{task}", lambda response: response["completed"])
        assert message in (await indices.fetch_reindex_task(task)).failure
    assert (
        await indices.fetch_reindex_task(f"{task.partition(':')[0]}:99999999")
    ).failure == "the engine has lost the task"


async def scene_refused_document(stage: SceneContext) -> None:
    """Report a document that the new index rejects while Shardlift does the copying itself."""
    if stage.facts.reindex or not stage.facts.is_at_least("7.0.0"):
        return
    indices = stage.admin.indices
    await stage.create_index("words", {})
    await stage.send_request("PUT words/_doc/1?refresh=true", {"page": "no number"})
    await indices.create(NEW)
    task = await indices.start_reindex("words", NEW.name, 1000)
    while (state := await indices.fetch_reindex_task(task)).running:  # noqa: ASYNC110  (no event to wait for)
        await asyncio.sleep(0.01)
    assert state.failure.startswith(f"{NEW.name} rejected the document 1: ")
    assert "failed to parse field [page]" in state.failure


async def scene_write_under_way(stage: SceneContext) -> None:
    await stage.create_index("lonely", {"number_of_replicas": 2})
    await stage.send_in_background("PUT lonely/_doc/1?wait_for_active_shards=all&timeout=2m", {})
    await stage.wait_until("_tasks?actions=*bulk[s]*", lambda response: response["nodes"])
    tasks = await stage.transports[ADMIN].request(calls.WRITE_TASKS)
    assert parsers.parse_write_tasks(tasks, "lonely")
    assert parsers.parse_write_tasks(tasks, "other") == set()


async def scene_rollover(stage: SceneContext) -> None:
    """Roll over an alias and a data stream. The Elasticsearch test archives do not support data streams."""
    if not stage.facts.is_at_least("7.0.0"):
        return
    indices = stage.admin.indices
    await stage.create_index("logs-000001", {}, aliases={"logs": {"is_write_index": True}})
    assert await indices.fetch_rollover_time_ms("logs-000001") is None
    await indices.rollover("logs", "logs-000001")
    assert (await indices.fetch_rollover_time_ms("logs-000001") or 0) > 1.7e12
    if not stage.facts.is_at_least(None):
        return
    await stage.send_request("PUT _index_template/events", {"index_patterns": ["events"], "data_stream": {}})
    await stage.send_request("PUT _data_stream/events")
    first = ".ds-events-000001"
    await indices.rollover("events", first)
    assert (await stage.admin.objects.read_metadata()).data_streams["events"] == (first, ".ds-events-000002")
    body = await indices.fetch_index(first)
    assert body is not None
    assert body.data_stream == "events"
    with pytest.raises(EngineError):  # only Elasticsearch can replace the backing indices of a data stream
        await indices.replace_backing_index("events", first, "logs-000001")
