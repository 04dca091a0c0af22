"""Test scenarios for the data that a comparison reads from a cluster."""

from contextlib import aclosing

from shardlift.engine.calls import ROOT
from shardlift.engine.readiness import parse_build_dates
from tests.support.answers.recording import READER
from tests.support.answers.scene_context import SceneContext

_TERM_WITH_DELIMITERS = "a], source[b"


async def scene_samples(stage: SceneContext) -> None:
    """Sample documents from an index that requires scrolling and from one that is too small for it.

    Also read the document counts and the build date.
    """
    if not stage.facts.is_at_least("7.0.0"):
        return  # comparisons do not support older versions
    analysis = {"analyzer": {"plain": {"tokenizer": "standard", "filter": ["lowercase"]}}}
    mappings = {"properties": {"page": {"type": "long"}, "notes": {"type": "object"}}}
    await stage.create_index("books", {"analysis": analysis}, pages=3, mappings=mappings, aliases={"shelf": {}})
    await stage.create_index("films", {})
    metadata = {
        entry.name: entry async for entry in stage.reader.samples.iter_index_metadata(["books", "films", "gone"])
    }
    assert (metadata["books"].mappings, metadata["books"].aliases, metadata["films"].mappings) == (
        mappings,
        ("shelf",),
        {},
    )
    assert metadata["books"].settings["index.analysis.analyzer.plain.filter"] == ["lowercase"]
    for index, count in (("books", 30), ("films", 0)):
        async with aclosing(stage.comparer.samples.scroll_documents(index)) as pages:
            assert len({hit["_id"] async for page in pages for hit in page if "page" in hit["_source"]}) == count
        assert await stage.comparer.samples.count_documents(index) == count
    if not stage.facts.is_at_least("8.0.0", None):  # the later test archives lack `GET /`
        assert parse_build_dates(await stage.transports[READER].request(ROOT)).keys() == {stage.facts.version}


async def scene_searches(stage: SceneContext) -> None:
    """Capture a running search that is blocked by an unresponsive node."""
    if not stage.facts.is_at_least("7.0.0"):
        return
    assert await stage.reader.samples.fetch_running_searches() == []
    await stage.create_index("books", {"index.routing.allocation.require._name": stage.b}, pages=1)
    await stage.freeze_node(stage.b)
    await stage.send_in_background("POST books/_search", {"query": {"term": {"title": _TERM_WITH_DELIMITERS}}})
    await stage.wait_until("_tasks?nodes=_local&actions=indices:data/read/search", lambda response: response["nodes"])
    (search,) = await stage.reader.samples.fetch_running_searches()
    assert (search.indices, search.body["query"]["term"]["title"]["value"]) == (("books",), _TERM_WITH_DELIMITERS)
