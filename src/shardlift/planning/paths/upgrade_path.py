"""The upgrade path from one release to another, in hops that `hop_allowed` permits. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from shardlift.model import EngineKind, Image, IndexSeen, PlannedHop, Version
from shardlift.planning.paths.versions import cannot_open, hop_allowed

Release = tuple[EngineKind, Version]


def find_upgrade_path(
    start: Release, target: Image, images: Iterable[Image], via: Sequence[Image] = ()
) -> tuple[Image, ...]:
    """Return the image of each hop, `target` last. Empty: there is no upgrade path.

    The path has as few hops as possible. Of several paths, the one with the newest release after the first hop wins,
    then after the second. `via`: images that it must include, in order.
    """
    # Of several images of a release, the most recommended.
    stops = {(image.engine, image.version): image for image in sorted(images, key=lambda image: image.priority)}
    at, way = start, list[Image]()
    for goal in (*via, target):
        part = _part(at, goal, stops.values())
        if not part:
            return ()
        way += part
        at = (goal.engine, goal.version)
    return tuple(way)


def next_release(running: Collection[Release], images: Iterable[Image]) -> Release:
    """Return the newest release of the running engine that one hop reaches, or else the running one.

    A cluster that runs two releases first finishes that upgrade.
    """
    newest = max(running, key=lambda one: (one[0] is EngineKind.OPENSEARCH, one[1]))
    if len(set(running)) > 1:
        return newest
    reached = (image.version for image in images if image.engine is newest[0] and _allowed(newest, image))
    return newest[0], max(reached, default=newest[1])


def _part(start: Release, goal: Image, stops: Collection[Image]) -> tuple[Image, ...]:
    """Search the releases breadth first. Only the last hop may lead to another image of the same release."""
    ways: dict[Release, tuple[Image, ...]] = {start: ()}
    met = {start}
    while ways:
        ending = [way for release, way in ways.items() if _allowed(release, goal)]
        if ending:
            return (*max(ending, key=_newest_first), goal)
        onward: dict[Release, tuple[Image, ...]] = {}
        for release, way in ways.items():
            for stop in stops:
                reached = (stop.engine, stop.version)
                if reached not in met and _allowed(release, stop):
                    longer = (*way, stop)
                    onward[reached] = max(longer, onward.get(reached, longer), key=_newest_first)
        met |= onward.keys()
        ways = onward
    return ()


def _newest_first(way: tuple[Image, ...]) -> tuple[tuple[bool, Version], ...]:
    # OpenSearch follows Elasticsearch, though its numbers begin anew.
    return tuple((image.engine is EngineKind.OPENSEARCH, image.version) for image in way)


def _allowed(release: Release, image: Image) -> bool:
    return hop_allowed(*release, image.engine, image.version) is None


def plan_hops(start: Release, way: Sequence[Image], indices: Iterable[IndexSeen]) -> tuple[PlannedHop, ...]:
    """Return the hops of a path, each with the indices that must be rebuilt right before it.

    An index is rebuilt as late as possible: on a newer release, it lasts for more hops. If nobody knows which version
    created it, it counts as too old for the first hop.
    """
    sources = [start, *((image.engine, image.version) for image in way)]
    known = {index.name: index for index in indices}
    planned = []
    for source, image in zip(sources[:-1], way, strict=True):
        closed = tuple(sorted(name for name, index in known.items() if cannot_open(image, index) is not None))
        known |= {name: replace(known[name], created_by=source[0], created_on=source[1]) for name in closed}
        planned.append(PlannedHop(*source, image, closed))
    return tuple(planned)
