"""Test scenarios for recovery: restores, repository re-registration, and the privileges that both need."""

from __future__ import annotations

import secrets
from typing import Any

from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ObjectKind
from shardlift.model.restore import IndexRestore, NameKind, RestoreOrder
from shardlift.planning.restoring.dependencies import creation_body
from tests.support.answers.stage import Stage

_UNPARSED = {"enabled": False}
_NOWHERE = {"index.routing.allocation.require._name": "nobody"}


def _copies(*names: str, repository: str = "own", snapshot: str = "all") -> RestoreOrder:
    return RestoreOrder(repository, snapshot, names, pattern="^(.+)$", replacement="new-$1")


async def _refusal(work: Any) -> EngineError | None:
    try:
        await work
    except EngineError as error:
        return error
    return None


async def _restored(stage: Stage) -> dict[str, IndexRestore]:
    return {one.index: one for one in (await stage.reader.restores.seen()).restored}


async def _saved(stage: Stage, **settings: str) -> None:
    """Register the repository `own`, and take the snapshot `all`."""
    place = {"location": f"{stage.facts.repositories}/own", **settings}
    await stage.do("PUT _snapshot/own", {"type": "fs", "settings": place})
    await stage.do("PUT _snapshot/own/all?wait_for_completion=true", {"partial": True})


async def scene_restore(stage: Stage) -> None:
    """Restore from a partial snapshot with an alias, a data stream, and an index that cannot be allocated."""
    restores, streams = stage.restorer.restores, ("events",) if stage.facts.since(None) else ()
    await stage.index("books", {"number_of_shards": 2}, pages=1, aliases={"shelf": {}})
    await stage.index("films", {}, pages=1, aliases={"cinema": {}})
    await stage.index("picky", {})
    await stage.do("PUT picky/_settings", _NOWHERE)
    if streams:
        template = {
            "index_patterns": ["events"],
            "data_stream": {},
            "template": {"settings": {"number_of_replicas": 0}},
        }
        await stage.do("PUT _index_template/restored", template)
        await stage.do("PUT _data_stream/events")
        await stage.calm()
    await stage.do("PUT lost?wait_for_active_shards=0", {"settings": {"number_of_shards": 1, **_NOWHERE}})
    await _saved(stage)
    await stage.do("DELETE lost,films")
    await stage.index("shut", {})
    await stage.do("POST shut/_close")

    holders, none = await restores.holders("all"), await restores.holders("all", "another-id")
    contents = await restores.contents("own", "all")
    await restores.begin(_copies("books", *(f".ds-{name}-000001" for name in streams), *streams))
    await stage.until("_cluster/state/customs,routing_table", _has_ended)
    twice = await _refusal(restores.begin(_copies("books")))
    await restores.begin(RestoreOrder("own", "all", ("films",), aliases=True))
    await stage.until("_cluster/state/customs,routing_table", _has_ended)
    await restores.begin(_copies("picky"))
    await stage.until("_cluster/state/routing_table/new-picky", lambda state: "deciders_no" in str(state))
    names, found = await restores.names(), await _restored(stage)
    await stage.do("DELETE new-picky")
    if streams:
        await stage.do("DELETE _data_stream/*")
        await stage.do("DELETE _index_template/restored")

    assert ([*holders], all(holders.values()), none) == (["own"], True, {})
    assert {"books", "films", "picky"} <= {*contents.indices}
    assert (contents.data_streams, contents.incomplete) == (streams, frozenset({"lost"}))
    assert contents.sizes is not None
    assert twice is not None
    assert (twice.status, "already exists" in twice.message) == (400, True)
    kinds = {"new-books": NameKind.INDEX, "shut": NameKind.CLOSED, "shelf": NameKind.ALIAS, "cinema": NameKind.ALIAS}
    kinds |= {f"new-{name}": NameKind.DATA_STREAM for name in streams}
    assert {name: names.get(name) for name in kinds} == kinds
    assert found.keys() == {"new-books", "films", "new-picky", *(f".ds-new-{name}-000001" for name in streams)}
    books, picky = found["new-books"], found["new-picky"]
    assert (books.snapshot, books.shards, books.left, books.failed) == ("all", 2, 0, 0)
    assert 0 < books.done_bytes <= contents.sizes["books"]
    assert (picky.snapshot, picky.shards, picky.left, picky.failed, picky.problem) == ("all", 1, 1, 1, "")


def _has_ended(state: Any) -> bool:
    return "recovery_source': {'type': 'SNAPSHOT" not in str(state) and not state.get("restore", {}).get("snapshots")


async def scene_broken_restore(stage: Stage) -> None:
    """Restore from a repository with missing files, so that every attempt to recover the shard fails."""
    await stage.index("books", {"index.allocation.max_retries": 1}, pages=1)
    await _saved(stage)
    await stage.damage("own")
    await stage.restorer.restores.begin(_copies("books"))
    await stage.until("_cluster/state/routing_table/new-books", lambda state: "deciders_no" in str(state))
    found = (await _restored(stage))["new-books"]
    await stage.do("DELETE new-books")
    assert (found.left, found.failed) == (1, 1)
    assert found.problem.removeprefix("java.nio.file.").startswith("NoSuchFileException"), found.problem


async def scene_running_restore(stage: Stage) -> None:
    """Re-register a repository during a restore, when the engine refuses to unregister it."""
    await stage.index("books", {}, mappings=_UNPARSED if stage.facts.since("7.0.0") else {"_doc": _UNPARSED})
    for number in range(9):
        await stage.do(f"PUT books/_doc/{number}?refresh=true", {"noise": secrets.token_urlsafe(24_000)})
    await _saved(stage, max_restore_bytes_per_sec="4kb")
    engine = stage.restorer
    definitions = await engine.repository_definitions()
    await engine.register_again("own", definitions["own"])
    await stage.do("DELETE _snapshot/own")  # simulate a crash between the two requests
    await engine.register_again("own", definitions["own"])
    bad = await _refusal(engine.register_again("bad", {"type": "fs", "settings": {"location": "/nowhere"}}))
    await engine.restores.begin(_copies("books"))
    await stage.until("new-books/_recovery", lambda found: "SNAPSHOT" in str(found))
    used = await _refusal(engine.register_again("own", definitions["own"]))
    found, after = (await _restored(stage))["new-books"], await engine.repository_definitions()
    await stage.do("DELETE new-books")
    await stage.until("_cluster/state/customs,routing_table", _has_ended)

    settings = {"location": f"{stage.facts.repositories}/own", "max_restore_bytes_per_sec": "4kb"}
    assert definitions == {"own": {"type": "fs", "settings": settings}}
    assert (after["own"], used) == (definitions["own"], None)
    assert "path.repo" in str(bad)
    assert (found.snapshot, found.left, found.failed, found.started_at_ms > 0) == ("all", 1, 0, True)


async def scene_way_back_privileges(stage: Stage) -> None:
    """Detect missing privileges for restores and rollbacks. On Elasticsearch, the upgrade role allows both."""
    facts = stage.facts
    await stage.index("books", {})
    await _saved(stage)
    weak = stage.upgrader if facts.engine is EngineKind.OPENSEARCH else stage.reader
    lacking = await weak.restores.lacking(facts.engine)
    none = await stage.restorer.restores.lacking(facts.engine)
    definition = (await weak.repository_definitions())["own"]
    refused = []
    if facts.secured:
        refused = [
            await _refusal(one)
            for one in (weak.restores.begin(_copies("books")), weak.register_again("own", definition))
        ]
    left = await stage.restorer.repository_definitions()

    assert (none, left) == ((), {"own": definition})
    assert ("cluster:admin/repository/delete" in lacking, bool(lacking)) == (facts.secured, facts.secured)
    if facts.secured:
        assert [str(one).partition("the account lacks the privilege ")[2] for one in refused] == [
            "cluster:admin/snapshot/restore",
            "cluster:admin/repository/put",
        ]


async def scene_objects(stage: Stage) -> None:
    """Recreate pipelines, templates and aliases from the definitions that Shardlift reads.

    The test archives support neither stored scripts nor lifecycle policies.
    """
    facts, objects = stage.facts, stage.manager.objects
    typeless, fields = facts.since("7.0.0"), {"properties": {"code": {"type": "keyword"}}}
    cheap: dict[str, object] = {"filter": {"match_all": {}}}
    mappings = fields if typeless else {"_doc": fields}
    bodies: dict[ObjectKind, dict[str, object]] = {
        ObjectKind.INGEST_PIPELINE: {"processors": []},
        ObjectKind.LEGACY_TEMPLATE: {"index_patterns": ["own-*"], "mappings": mappings, "aliases": {"all": cheap}},
    }
    if facts.since(None, "2.9.0"):
        bodies[ObjectKind.SEARCH_PIPELINE] = {"request_processors": []}
    if facts.since("7.8.0"):
        own = {"settings": {"default_pipeline": "own", "number_of_replicas": 0}, "mappings": fields}
        bodies[ObjectKind.COMPONENT_TEMPLATE] = {"template": own}
        stream: dict[str, object] = {"data_stream": {}} if facts.since(None) else {}
        bodies[ObjectKind.INDEX_TEMPLATE] = {"index_patterns": ["events"], "composed_of": ["own"], **stream}
    for kind, body in bodies.items():
        await stage.do(f"PUT {kind.path.format('own')}", body)
    await stage.index("logs-1", {"default_pipeline": "own"}, aliases={"logs": {"is_write_index": True}, "some": cheap})
    await stage.do("POST logs/_rollover", {"settings": {"number_of_replicas": 0}})
    if facts.since(None):
        await stage.do("PUT _data_stream/events")
    await stage.calm()

    saved, limited = await objects.read(facts.engine), await stage.upgrader.objects.read(facts.engine)
    await _delete_own(stage, [*bodies])
    for kind in bodies:
        await objects.create(kind, "own", creation_body(kind, saved.of_kind(kind)["own"], typeless=typeless))
    twice = await _refusal(objects.create(ObjectKind.LEGACY_TEMPLATE, "own", {"index_patterns": ["other"]}))
    await objects.update_aliases([{"add": {"index": "logs-000002", "alias": "some", **cheap}}])
    again = await objects.read(facts.engine)
    await _delete_own(stage, [*bodies])

    assert {kind: again.of_kind(kind)["own"] for kind in bodies} == {
        kind: saved.of_kind(kind)["own"] for kind in bodies
    }
    assert (twice and twice.status, "already exists" in str(twice)) == (400, True)
    assert saved.aliases["logs-1"] == {"logs": {"is_write_index": False}, "some": cheap}
    assert again.group_by_alias()["some"] == {"logs-1": cheap, "logs-000002": cheap}
    assert saved.data_streams == ({"events": (".ds-events-000001",)} if facts.since(None) else {})
    links = saved.indices["logs-1"]
    assert (links.settings["index.default_pipeline"], "index.creation_date" in links.settings) == ("own", True)
    assert (links.rolled_over_ms is not None) == typeless
    assert (saved.unreadable, limited.unreadable) == ((), ("alias definitions",) if facts.secured else ())
    assert limited.aliases["logs-1"].keys() == {"logs", "some"}


async def _delete_own(stage: Stage, kinds: list[ObjectKind]) -> None:
    if stage.facts.since(None):
        await stage.do("DELETE _data_stream/*")
    await stage.do("PUT logs-1/_settings", {"index.default_pipeline": None})
    for kind in reversed(kinds):
        await stage.do(f"DELETE {kind.path.format('own')}")


async def scene_replacing_restore(stage: Stage) -> None:
    """Take a safety snapshot, then restore over a closed index."""
    engine = stage.manager
    await stage.index("books", {}, pages=1)
    await _saved(stage)
    for name, indices in (("safety", "books"), ("unused", "b*")):
        await engine.take_snapshot("own", name, indices, partial=name == "safety")
        await stage.until(f"_snapshot/own/{name}", lambda found: found["snapshots"][0]["state"] == "SUCCESS")
        await stage.until("_snapshot/_status", lambda found: not found["snapshots"])
    await engine.delete_snapshot("own", "unused")
    contents = await engine.restores.contents("own", "safety")
    await engine.indices.put_settings("books", {"index.refresh_interval": "9s"})
    kinds = []
    for closed in (True, False, True):
        await engine.restores.set_closed("books", closed=closed)
        await stage.calm()
        kinds.append((await engine.restores.names())["books"])
    await engine.restores.begin(RestoreOrder("own", "all", ("books",)))
    await stage.until("_cluster/state/customs,routing_table", _has_ended)

    assert ("books" in contents.indices, contents.failures, contents.global_state) == (True, (), True)
    assert kinds == [NameKind.CLOSED, NameKind.INDEX, NameKind.CLOSED]
    assert (await engine.restores.names())["books"] is NameKind.INDEX
