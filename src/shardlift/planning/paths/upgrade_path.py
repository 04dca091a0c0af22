"""The search for a sequence of supported upgrades from one release to another."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from shardlift.model import EngineKind, Image, IndexSeen, PlannedHop, Version
from shardlift.planning.paths.versions import cannot_open, hop_allowed

Release = tuple[EngineKind, Version]


def find_upgrade_path(
    start: Release, target: Image, images: Iterable[Image], via: Sequence[Image] = ()
) -> tuple[Image, ...]:
    """Return the image of each hop, ending with `target`, or an empty tuple if there is no upgrade path.

    The shortest path wins. Ties go to the newest release after the first hop, then after the second. `via` lists images
    that the path must include, in order.
    """
    # If a release has several images, use the one with the highest priority.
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
    """Return the newest release of the same engine that a single upgrade can reach, or else the current release.

    A cluster that runs two releases must finish that upgrade first.
    """
    newest = max(running, key=lambda one: (one[0] is EngineKind.OPENSEARCH, one[1]))
    if len(set(running)) > 1:
        return newest
    reached = (image.version for image in images if image.engine is newest[0] and _allowed(newest, image))
    return newest[0], max(reached, default=newest[1])


def _part(start: Release, goal: Image, stops: Collection[Image]) -> tuple[Image, ...]:
    """Find the shortest upgrade path by breadth-first search.

    Only the last hop may lead to a different image of the same release.
    """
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
    # OpenSearch succeeds Elasticsearch, although its version numbers start over.
    return tuple((image.engine is EngineKind.OPENSEARCH, image.version) for image in way)


def _allowed(release: Release, image: Image) -> bool:
    return hop_allowed(*release, image.engine, image.version) is None


def plan_hops(start: Release, way: Sequence[Image], indices: Iterable[IndexSeen]) -> tuple[PlannedHop, ...]:
    """Return the hops of a path, each with the indices that must be rebuilt right before it.

    An index is rebuilt as late as possible, because it then stays compatible for more hops. An index whose creation
    version is unknown counts as too old for the first hop.
    """
    sources = [start, *((image.engine, image.version) for image in way)]
    known = {index.name: index for index in indices}
    planned = []
    for source, image in zip(sources[:-1], way, strict=True):
        closed = tuple(sorted(name for name, index in known.items() if cannot_open(image, index) is not None))
        known |= {name: replace(known[name], created_by=source[0], created_on=source[1]) for name in closed}
        planned.append(PlannedHop(*source, image, closed))
    return tuple(planned)
