"""Scenes about what a comparison reads of a cluster."""

from __future__ import annotations

from contextlib import aclosing

from tests.support.answers.stage import Stage

_ODD = "a], source[b"


async def scene_samples(stage: Stage) -> None:
    """One index needs a scroll, and one has too few documents for that."""
    if not stage.facts.since("7.0.0"):
        return  # nobody compares it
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
    """A search waits for a node that hangs."""
    if not stage.facts.since("7.0.0"):
        return
    assert await stage.reader.samples.searches() == []
    await stage.index("books", {"index.routing.allocation.require._name": stage.b}, pages=1)
    await stage.freeze(stage.b)
    await stage.begin("POST books/_search", {"query": {"term": {"title": _ODD}}})
    await stage.until("_tasks?nodes=_local&actions=indices:data/read/search", lambda found: found["nodes"])
    (found,) = await stage.reader.samples.searches()
    assert (found.indices, found.body["query"]["term"]["title"]["value"]) == (("books",), _ODD)
