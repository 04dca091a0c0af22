"""Test scenarios for recovery: restores, repository re-registration, and the privileges that both need."""

import secrets
from typing import Any

from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ObjectKind
from shardlift.model.restore import IndexRestore, NameKind, RestoreSpec
from shardlift.planning.restore.dependencies import build_creation_body
from tests.support.answers.scene_context import SceneContext

_UNPARSED = {"enabled": False}
_NOWHERE = {"index.routing.allocation.require._name": "nobody"}


def _make_renaming_restore(*names: str, repository: str = "own", snapshot: str = "all") -> RestoreSpec:
    return RestoreSpec(repository, snapshot, names, pattern="^(.+)$", replacement="new-$1")


async def _catch_engine_error(work: Any) -> EngineError | None:
    try:
        await work
    except EngineError as error:
        return error
    return None


async def _fetch_restored_indices(stage: SceneContext) -> dict[str, IndexRestore]:
    return {index.index: index for index in (await stage.reader.restores.fetch_progress()).restored}


async def _take_snapshot(stage: SceneContext, **settings: str) -> None:
    """Register the repository `own`, and take the snapshot `all`."""
    options = {"location": f"{stage.facts.repositories}/own", **settings}
    await stage.send_request("PUT _snapshot/own", {"type": "fs", "settings": options})
    await stage.send_request("PUT _snapshot/own/all?wait_for_completion=true", {"partial": True})


async def scene_restore(stage: SceneContext) -> None:
    """Restore from a partial snapshot with an alias, a data stream, and an index that cannot be allocated."""
    restores, streams = stage.restorer.restores, ("events",) if stage.facts.is_at_least(None) else ()
    await stage.create_index("books", {"number_of_shards": 2}, pages=1, aliases={"shelf": {}})
    await stage.create_index("films", {}, pages=1, aliases={"cinema": {}})
    await stage.create_index("picky", {})
    await stage.send_request("PUT picky/_settings", _NOWHERE)
    if streams:
        template = {
            "index_patterns": ["events"],
            "data_stream": {},
            "template": {"settings": {"number_of_replicas": 0}},
        }
        await stage.send_request("PUT _index_template/restored", template)
        await stage.send_request("PUT _data_stream/events")
        await stage.wait_until_stable()
    await stage.send_request("PUT lost?wait_for_active_shards=0", {"settings": {"number_of_shards": 1, **_NOWHERE}})
    await _take_snapshot(stage)
    await stage.send_request("DELETE lost,films")
    await stage.create_index("shut", {})
    await stage.send_request("POST shut/_close")

    holders, none = await restores.locate_snapshot("all"), await restores.locate_snapshot("all", "another-id")
    contents = await restores.fetch_contents("own", "all")
    await restores.start_restore(_make_renaming_restore("books", *(f".ds-{name}-000001" for name in streams), *streams))
    await stage.wait_until("_cluster/state/customs,routing_table", _is_restore_finished)
    twice = await _catch_engine_error(restores.start_restore(_make_renaming_restore("books")))
    await restores.start_restore(RestoreSpec("own", "all", ("films",), aliases=True))
    await stage.wait_until("_cluster/state/customs,routing_table", _is_restore_finished)
    await restores.start_restore(_make_renaming_restore("picky"))
    await stage.wait_until("_cluster/state/routing_table/new-picky", lambda state: "deciders_no" in str(state))
    names, restored = await restores.list_names(), await _fetch_restored_indices(stage)
    await stage.send_request("DELETE new-picky")
    if streams:
        await stage.send_request("DELETE _data_stream/*")
        await stage.send_request("DELETE _index_template/restored")

    assert ([*holders], all(holders.values()), none) == (["own"], True, {})
    assert {"books", "films", "picky"} <= {*contents.indices}
    assert (contents.data_streams, contents.incomplete) == (streams, frozenset({"lost"}))
    assert contents.sizes is not None
    assert twice is not None
    assert (twice.status, "already exists" in twice.message) == (400, True)
    kinds = {"new-books": NameKind.INDEX, "shut": NameKind.CLOSED, "shelf": NameKind.ALIAS, "cinema": NameKind.ALIAS}
    kinds |= {f"new-{name}": NameKind.DATA_STREAM for name in streams}
    assert {name: names.get(name) for name in kinds} == kinds
    assert restored.keys() == {"new-books", "films", "new-picky", *(f".ds-new-{name}-000001" for name in streams)}
    books, picky = restored["new-books"], restored["new-picky"]
    assert (books.snapshot, books.shards, books.left, books.failed) == ("all", 2, 0, 0)
    assert 0 < books.done_bytes <= contents.sizes["books"]
    assert (picky.snapshot, picky.shards, picky.left, picky.failed, picky.problem) == ("all", 1, 1, 1, "")


async def scene_restore_without_filter(stage: SceneContext) -> None:
    """Read the allocation filters, restore a failed index again without its filter, and delete a data stream."""
    restores, has_streams = stage.restorer.restores, stage.facts.is_at_least(None)
    await stage.create_index("picky", {"auto_expand_replicas": "0-1"}, pages=1)
    await stage.send_request("PUT picky/_settings", _NOWHERE)
    await _take_snapshot(stage)
    await stage.send_request("DELETE picky")
    await restores.start_restore(RestoreSpec("own", "all", ("picky",)))
    await stage.wait_until("_cluster/state/routing_table/picky", lambda state: "deciders_no" in str(state))
    before = (await restores.fetch_placement_settings())["picky"]
    await stage.manager.restores.set_closed(["picky"], closed=True)
    await restores.start_restore(RestoreSpec("own", "all", ("picky",), ignored_settings=tuple(_NOWHERE)))
    await stage.wait_until("_cluster/state/customs,routing_table", _is_restore_finished)
    after = (await restores.fetch_placement_settings())["picky"]
    host_names = await restores.fetch_host_names()
    if has_streams:
        await stage.send_request("PUT _index_template/restored", {"index_patterns": ["events"], "data_stream": {}})
        await stage.send_request("PUT _data_stream/events")
        await stage.manager.restores.delete_data_stream("events")
        await stage.send_request("DELETE _index_template/restored")

    expected = {"index.number_of_shards": "1", "index.auto_expand_replicas": "0-1", **_NOWHERE}
    assert before.items() >= expected.items()
    assert before.keys() - after.keys() == _NOWHERE.keys()
    assert [name.startswith("127.") for name in host_names.values()] == [True, True]
    assert "events" not in await restores.list_names()


def _is_restore_finished(state: Any) -> bool:
    return "recovery_source': {'type': 'SNAPSHOT" not in str(state) and not state.get("restore", {}).get("snapshots")


async def scene_broken_restore(stage: SceneContext) -> None:
    """Restore from a repository with missing files, so that every attempt to recover the shard fails."""
    await stage.create_index("books", {"index.allocation.max_retries": 1}, pages=1)
    await _take_snapshot(stage)
    await stage.corrupt_repository("own")
    await stage.restorer.restores.start_restore(_make_renaming_restore("books"))
    await stage.wait_until("_cluster/state/routing_table/new-books", lambda state: "deciders_no" in str(state))
    restored = (await _fetch_restored_indices(stage))["new-books"]
    await stage.send_request("DELETE new-books")
    assert (restored.left, restored.failed) == (1, 1)
    assert restored.problem.removeprefix("java.nio.file.").startswith("NoSuchFileException"), restored.problem


async def scene_running_restore(stage: SceneContext) -> None:
    """Re-register a repository during a restore, when the engine refuses to unregister it."""
    await stage.create_index(
        "books", {}, mappings=_UNPARSED if stage.facts.is_at_least("7.0.0") else {"_doc": _UNPARSED}
    )
    for number in range(9):
        await stage.send_request(f"PUT books/_doc/{number}?refresh=true", {"noise": secrets.token_urlsafe(24_000)})
    await _take_snapshot(stage, max_restore_bytes_per_sec="4kb")
    engine = stage.restorer
    definitions = await engine.fetch_repository_definitions()
    await engine.reregister_repository("own", definitions["own"])
    await stage.send_request("DELETE _snapshot/own")  # simulate a crash between the two requests
    await engine.reregister_repository("own", definitions["own"])
    bad = await _catch_engine_error(
        engine.reregister_repository("bad", {"type": "fs", "settings": {"location": "/nowhere"}})
    )
    await engine.restores.start_restore(_make_renaming_restore("books"))
    await stage.wait_until("new-books/_recovery", lambda response: "SNAPSHOT" in str(response))
    used = await _catch_engine_error(engine.reregister_repository("own", definitions["own"]))
    restored, after = (await _fetch_restored_indices(stage))["new-books"], await engine.fetch_repository_definitions()
    await stage.send_request("DELETE new-books")
    await stage.wait_until("_cluster/state/customs,routing_table", _is_restore_finished)

    settings = {"location": f"{stage.facts.repositories}/own", "max_restore_bytes_per_sec": "4kb"}
    assert definitions == {"own": {"type": "fs", "settings": settings}}
    assert (after["own"], used) == (definitions["own"], None)
    assert "path.repo" in str(bad)
    assert (restored.snapshot, restored.left, restored.failed, restored.started_at_ms > 0) == ("all", 1, 0, True)


async def scene_way_back_privileges(stage: SceneContext) -> None:
    """Detect missing privileges for restores and rollbacks. On Elasticsearch, the upgrade role allows both."""
    facts = stage.facts
    await stage.create_index("books", {})
    await _take_snapshot(stage)
    limited = stage.upgrader if facts.engine is EngineKind.OPENSEARCH else stage.reader
    missing = await limited.restores.find_missing_privileges(facts.engine)
    none = await stage.restorer.restores.find_missing_privileges(facts.engine)
    reader_lacks = await stage.reader.restores.find_missing_privileges(facts.engine)
    assert ("cluster:admin/snapshot/create" in reader_lacks) == facts.secured
    definition = (await limited.fetch_repository_definitions())["own"]
    refused = []
    if facts.secured:
        refused = [
            await _catch_engine_error(request)
            for request in (
                limited.restores.start_restore(_make_renaming_restore("books")),
                limited.reregister_repository("own", definition),
            )
        ]
    remaining = await stage.restorer.fetch_repository_definitions()

    assert (none, remaining) == ((), {"own": definition})
    assert ("cluster:admin/repository/delete" in missing, bool(missing)) == (facts.secured, facts.secured)
    if facts.secured:
        assert [str(error).partition("the account lacks the privilege ")[2] for error in refused] == [
            "cluster:admin/snapshot/restore",
            "cluster:admin/repository/put",
        ]


async def scene_alias_conflict(stage: SceneContext) -> None:
    """The engine refuses to restore an alias whose name an index has taken."""
    await stage.create_index("films", {}, aliases={"cinema": {}})
    await _take_snapshot(stage)
    await stage.send_request("DELETE films")
    await stage.create_index("cinema", {})
    order = RestoreSpec("own", "all", ("films",), aliases=True)
    refusal = await _catch_engine_error(stage.restorer.restores.start_restore(order))
    assert refusal is not None
    assert refusal.types == {"illegal_state_exception"}


async def scene_objects(stage: SceneContext) -> None:
    """Recreate pipelines, templates and aliases from the definitions that Shardlift reads.

    The test archives support neither stored scripts nor lifecycle policies.
    """
    facts, objects = stage.facts, stage.manager.objects
    typeless, fields = facts.is_at_least("7.0.0"), {"properties": {"code": {"type": "keyword"}}}
    cheap: dict[str, object] = {"filter": {"match_all": {}}}
    mappings = fields if typeless else {"_doc": fields}
    bodies: dict[ObjectKind, dict[str, object]] = {
        ObjectKind.INGEST_PIPELINE: {"processors": []},
        ObjectKind.LEGACY_TEMPLATE: {"index_patterns": ["own-*"], "mappings": mappings, "aliases": {"all": cheap}},
    }
    if facts.is_at_least(None, "2.9.0"):
        bodies[ObjectKind.SEARCH_PIPELINE] = {"request_processors": []}
    if facts.is_at_least("7.8.0"):
        index_body = {"settings": {"default_pipeline": "own", "number_of_replicas": 0}, "mappings": fields}
        bodies[ObjectKind.COMPONENT_TEMPLATE] = {"template": index_body}
        stream: dict[str, object] = {"data_stream": {}} if facts.is_at_least(None) else {}
        bodies[ObjectKind.INDEX_TEMPLATE] = {"index_patterns": ["events"], "composed_of": ["own"], **stream}
    for kind, body in bodies.items():
        await stage.send_request(f"PUT {kind.path.format('own')}", body)
    await stage.create_index(
        "logs-1", {"default_pipeline": "own"}, aliases={"logs": {"is_write_index": True}, "some": cheap}
    )
    await stage.send_request("POST logs/_rollover", {"settings": {"number_of_replicas": 0}})
    if facts.is_at_least(None):
        await stage.send_request("PUT _data_stream/events")
    await stage.wait_until_stable()

    saved, limited = await objects.read(facts.engine), await stage.reader.objects.read(facts.engine)
    with_snapshot = await stage.upgrader.objects.read(facts.engine)
    await _delete_test_objects(stage, [*bodies])
    for kind in bodies:
        await objects.create(
            kind, "own", build_creation_body(kind, saved.get_definitions(kind)["own"], typeless=typeless)
        )
    legacy = ObjectKind.LEGACY_TEMPLATE
    twice = await _catch_engine_error(objects.create(legacy, "own", {"index_patterns": ["other"]}))
    original = build_creation_body(legacy, saved.get_definitions(legacy)["own"], typeless=typeless)
    await objects.create(legacy, "own", original, overwrite=True)
    await objects.update_aliases([{"add": {"index": "logs-000002", "alias": "some", **cheap}}])
    reread = await objects.read(facts.engine)
    await _delete_test_objects(stage, [*bodies])

    assert {kind: reread.get_definitions(kind)["own"] for kind in bodies} == {
        kind: saved.get_definitions(kind)["own"] for kind in bodies
    }
    assert (twice and twice.status, "already exists" in str(twice)) == (400, True)
    assert saved.aliases["logs-1"] == {"logs": {"is_write_index": False}, "some": cheap}
    assert reread.group_by_alias()["some"] == {"logs-1": cheap, "logs-000002": cheap}
    assert saved.data_streams == ({"events": (".ds-events-000001",)} if facts.is_at_least(None) else {})
    links = saved.indices["logs-1"]
    assert (links.settings["index.default_pipeline"], "index.creation_date" in links.settings) == ("own", True)
    assert (links.rolled_over_ms is not None) == typeless
    assert links.routing_shards == 1024 or not typeless
    assert links.rolled_over_aliases == ("logs",) * typeless
    assert (saved.unreadable, limited.unreadable) == ((), ("alias definitions",) if facts.secured else ())
    assert (with_snapshot.aliases, with_snapshot.unreadable) == (saved.aliases, ())
    assert limited.aliases["logs-1"].keys() == {"logs", "some"}


async def _delete_test_objects(stage: SceneContext, kinds: list[ObjectKind]) -> None:
    if stage.facts.is_at_least(None):
        await stage.send_request("DELETE _data_stream/*")
    await stage.send_request("PUT logs-1/_settings", {"index.default_pipeline": None})
    for kind in reversed(kinds):
        await stage.send_request(f"DELETE {kind.path.format('own')}")


async def scene_replacing_restore(stage: SceneContext) -> None:
    """Take a safety snapshot, then restore over a closed index."""
    engine = stage.manager
    await stage.create_index("books", {}, pages=1)
    await _take_snapshot(stage)
    for name, indices in (("safety", "books"), ("unused", "b*")):
        await engine.take_snapshot("own", name, indices, partial=name == "safety", temporary_settings="{}")
        await stage.wait_until(f"_snapshot/own/{name}", lambda response: response["snapshots"][0]["state"] == "SUCCESS")
        await stage.wait_until("_snapshot/_status", lambda response: not response["snapshots"])
    await engine.delete_snapshot("own", "unused")
    contents = await engine.restores.fetch_contents("own", "safety")
    await engine.restores.put_settings(["books"], {"index.refresh_interval": "9s"})
    await stage.create_index("gone", {})
    await stage.send_request("DELETE gone")
    assert "gone" in await stage.reader.restores.fetch_deletion_times()
    kinds = []
    for closed in (True, False, True):
        await engine.restores.set_closed(["books"], closed=closed)
        await stage.wait_until_stable()
        kinds.append((await engine.restores.list_names())["books"])
    await engine.restores.start_restore(RestoreSpec("own", "all", ("books",)))
    await stage.wait_until("_cluster/state/customs,routing_table", _is_restore_finished)

    assert ("books" in contents.indices, contents.failures, contents.global_state) == (True, (), True)
    assert contents.temporary_settings == ("{}" if stage.facts.is_at_least("7.3.0") else "")
    assert kinds == [NameKind.CLOSED, NameKind.INDEX, NameKind.CLOSED]
    assert (await engine.restores.list_names())["books"] is NameKind.INDEX
