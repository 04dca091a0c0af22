"""The search for a sequence of supported upgrades from one release to another."""

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from shardlift.model import EngineKind, Image, ObservedIndex, PlannedHop, Version
from shardlift.planning.paths.versions import find_index_incompatibility, is_upgrade_supported

Release = tuple[EngineKind, Version]


def find_upgrade_path(
    start: Release, target: Image, images: Iterable[Image], via: Sequence[Image] = ()
) -> tuple[Image, ...]:
    """Return the image of each hop, ending with `target`, or an empty tuple if there is no upgrade path.

    The shortest path is chosen. Among paths of equal length, the one whose first hop reaches the newest release is
    preferred, then likewise for the second hop. `via` lists images that the path must include, in order.
    """
    # If a release has several images, use the one with the highest priority.
    stops = {(image.engine, image.version): image for image in sorted(images, key=lambda image: image.priority)}
    at = start
    path = list[Image]()
    for final_target in (*via, target):
        part = _find_shortest_path(at, final_target, stops.values())
        if not part:
            return ()
        path += part
        at = (final_target.engine, final_target.version)
    return tuple(path)


def choose_next_release(running: Collection[Release], images: Iterable[Image]) -> Release:
    """Return the newest release of the same engine that a single upgrade can reach.

    Return the current release if there is no such upgrade. If the cluster runs two releases, return the newer one,
    because the upgrade in progress must finish first.
    """
    newest = max(running, key=lambda release: (release[0] is EngineKind.OPENSEARCH, release[1]))
    if len(set(running)) > 1:
        return newest
    reached = (image.version for image in images if image.engine is newest[0] and _can_upgrade(newest, image))
    return newest[0], max(reached, default=newest[1])


def find_reachable_releases(start: Release, images: Collection[Image]) -> dict[Release, tuple[Image, ...]]:
    """Return the shortest upgrade path to each release that has one."""
    return dict(_iter_paths(start, images))


def _find_shortest_path(start: Release, target: Image, stops: Collection[Image]) -> tuple[Image, ...]:
    """Only the last hop may lead to a different image of the same release."""
    return next(((*path, target) for release, path in _iter_paths(start, stops) if _can_upgrade(release, target)), ())


def _iter_paths(start: Release, stops: Collection[Image]) -> Iterator[tuple[Release, tuple[Image, ...]]]:
    """Yield each reachable release with its best path, in order of preference, by breadth-first search."""
    # OpenSearch succeeds Elasticsearch, although its version numbers start over.
    newest_first = sorted(stops, key=lambda stop: (stop.engine is EngineKind.OPENSEARCH, stop.version), reverse=True)
    unreached = {
        (stop.engine, stop.version): stop
        for stop in newest_first
        if stop.engine is not start[0] or stop.version > start[1]
    }
    queue = deque[tuple[Release, tuple[Image, ...]]]([(start, ())])
    while queue:
        at, path = queue.popleft()
        yield at, path
        reached = [release for release, stop in unreached.items() if _can_upgrade(at, stop)]
        queue.extend((release, (*path, unreached.pop(release))) for release in reached)


def _can_upgrade(release: Release, image: Image) -> bool:
    return is_upgrade_supported(*release, image.engine, image.version)


def plan_hops(start: Release, path: Sequence[Image], indices: Iterable[ObservedIndex]) -> tuple[PlannedHop, ...]:
    """Return the hops of a path, each with the indices that must be rebuilt right before it.

    An index is rebuilt as late as possible, because it then stays compatible for more hops. An index whose creation
    version is unknown counts as too old for the first hop.
    """
    sources = [start, *((image.engine, image.version) for image in path)]
    known = {index.name: index for index in indices}
    planned = []
    for source, image in zip(sources[:-1], path, strict=True):
        too_old = tuple(
            sorted(name for name, index in known.items() if find_index_incompatibility(image, index) is not None)
        )
        known |= {name: replace(known[name], created_by=source[0], created_on=source[1]) for name in too_old}
        planned.append(PlannedHop(*source, image, too_old))
    return tuple(planned)
