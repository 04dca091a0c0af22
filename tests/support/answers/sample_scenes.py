"""Test scenarios for the data that a comparison reads from a cluster."""

from __future__ import annotations

from contextlib import aclosing

from tests.support.answers.stage import Stage

_ODD = "a], source[b"


async def scene_samples(stage: Stage) -> None:
    """Sample documents from an index that requires scrolling and from one that is too small for it."""
    if not stage.facts.since("7.0.0"):
        return  # comparisons do not support older versions
    analysis = {"analyzer": {"plain": {"tokenizer": "standard", "filter": ["lowercase"]}}}
    mappings = {"properties": {"page": {"type": "long"}, "notes": {"type": "object"}}}
    await stage.index("books", {"analysis": analysis}, pages=3, mappings=mappings, aliases={"shelf": {}})
    await stage.index("films", {})
    found = {one.name: one async for one in stage.reader.samples.described(["books", "films", "gone"])}
    assert (found["books"].mappings, found["books"].aliases, found["films"].mappings) == (mappings, ("shelf",), {})
    assert found["books"].settings["index.analysis.analyzer.plain.filter"] == ["lowercase"]
    for index, count in (("books", 30), ("films", 0)):
        async with aclosing(stage.comparer.samples.documents(index)) as pages:
            assert len({hit["_id"] async for page in pages for hit in page if "page" in hit["_source"]}) == count


async def scene_searches(stage: Stage) -> None:
    """Capture a running search that is blocked by an unresponsive node."""
    if not stage.facts.since("7.0.0"):
        return
    assert await stage.reader.samples.searches() == []
    await stage.index("books", {"index.routing.allocation.require._name": stage.b}, pages=1)
    await stage.freeze(stage.b)
    await stage.begin("POST books/_search", {"query": {"term": {"title": _ODD}}})
    await stage.until("_tasks?nodes=_local&actions=indices:data/read/search", lambda found: found["nodes"])
    (found,) = await stage.reader.samples.searches()
    assert (found.indices, found.body["query"]["term"]["title"]["value"]) == (("books",), _ODD)
