"""Tests that the planner finds the shortest upgrade path between two releases."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.images.catalogue import Catalogue
from shardlift.model import EngineKind, Image, IndexSeen, Version
from shardlift.planning.paths.upgrade_path import find_upgrade_path, plan_hops
from shardlift.planning.paths.versions import hop_allowed, oldest_index
from shardlift.simulator.build import sim_image
from tests.support.clusters.observations import index

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
Release = tuple[EngineKind, Version]

SHIPPED = Catalogue(Path("/nowhere")).all()


def release(text: str) -> Release:
    engine, version = text.split(":")
    return EngineKind(engine), Version.parse(version)


def shipped(reference: str) -> Image:
    return next(image for image in SHIPPED if image.reference == reference)


@pytest.mark.parametrize(
    ("start", "target", "via", "way"),
    [
        # A single hop to exactly the requested image, if the engine allows it.
        ("opensearch:2.19.4", "opensearch:3.4.0", [], ["opensearch:3.4.0"]),
        ("opensearch:2.19.4", "opensearch:2.19.5", [], ["opensearch:2.19.5"]),
        # Intermediate hops use the newest patch release of a minor version.
        ("opensearch:1.3.20", "opensearch:3.4.0", [], ["opensearch:2.19.6", "opensearch:3.4.0"]),
        ("elasticsearch:7.10.2", "elasticsearch:8.19.0", [], ["elasticsearch:7.17.29", "elasticsearch:8.19.0"]),
        # The path has the fewest hops: it does not use both 7.10 and 1.3, although that is allowed.
        (
            "elasticsearch:6.8.23",
            "opensearch:3.4.0",
            [],
            ["opensearch:1.3.20", "opensearch:2.19.6", "opensearch:3.4.0"],
        ),
        (
            "elasticsearch:6.8.23",
            "opensearch:3.4.0",
            ["elasticsearch:7.10.2", "opensearch:1.3.20", "opensearch:2.19.4"],
            ["elasticsearch:7.10.2", "opensearch:1.3.20", "opensearch:2.19.4", "opensearch:3.4.0"],
        ),
        # No path leads to an older version, from OpenSearch to Elasticsearch, or from 7.17 to OpenSearch.
        ("opensearch:3.4.0", "opensearch:2.19.5", [], []),
        ("opensearch:2.19.4", "elasticsearch:8.19.0", [], []),
        ("elasticsearch:7.17.29", "opensearch:3.4.0", [], []),
        ("opensearch:1.3.20", "opensearch:3.4.0", ["elasticsearch:7.10.2"], []),
        # The target has the same version. The rules decide whether there is anything to do.
        ("opensearch:2.19.4", "opensearch:2.19.4", [], ["opensearch:2.19.4"]),
    ],
)
def test_upgrade_paths_over_the_shipped_catalogue(start: str, target: str, via: list[str], way: list[str]) -> None:
    found = find_upgrade_path(release(start), shipped(target), SHIPPED, [shipped(one) for one in via])
    assert [image.reference for image in found] == way


def test_the_path_uses_the_recommended_image_of_a_version() -> None:
    other = replace(shipped("opensearch:2.19.6"), id="other", priority=1000)
    way = find_upgrade_path(release("opensearch:1.3.20"), shipped("opensearch:3.4.0"), (*SHIPPED, other))
    assert [image.id for image in way] == ["other", shipped("opensearch:3.4.0").id]


def aged(name: str, made: str | None) -> IndexSeen:
    by, on = release(made) if made else (None, None)
    return index(name, created_by=by, created_on=on)


def test_each_hop_names_the_indices_to_rebuild_before_it() -> None:
    stops = ["elasticsearch:7.10.2", "opensearch:1.3.20", "opensearch:2.19.4", "opensearch:3.4.0"]
    way = [shipped(one) for one in stops]
    old = [
        aged("from-6.8", "elasticsearch:6.8.23"),
        aged("from-7.10", "elasticsearch:7.10.2"),
    ]
    planned = plan_hops(release("elasticsearch:6.8.23"), way, old)
    assert [(hop.source, hop.image.reference, hop.rebuild) for hop in planned] == [
        ("elasticsearch:6.8.23", stops[0], ()),
        ("elasticsearch:7.10.2", stops[1], ()),
        # 2.x cannot open indices of 6.x, and 3.x cannot open those that 1.3 has rebuilt.
        ("opensearch:1.3.20", stops[2], ("from-6.8",)),
        ("opensearch:2.19.4", stops[3], ("from-6.8", "from-7.10")),
    ]


def test_the_first_hop_names_an_index_of_unknown_version() -> None:
    planned = plan_hops(release("opensearch:1.3.20"), [shipped("opensearch:2.19.4")], [aged("who-knows", None)])
    assert planned[0].rebuild == ("who-knows",)


_LINES = [
    *((ES, major, minor) for major, minor in ((6, 7), (6, 8), (7, 0), (7, 10), (7, 17), (8, 0), (8, 18), (8, 19))),
    *((ES, 9, minor) for minor in (0, 1)),
    *((OS, major, minor) for major, minor in ((1, 0), (1, 3), (2, 0), (2, 4), (2, 19), (3, 0), (3, 4), (4, 0))),
]
releases = st.tuples(st.sampled_from(_LINES), st.integers(0, 2)).map(
    lambda drawn: (drawn[0][0], Version(drawn[0][1], drawn[0][2], drawn[1]))
)
catalogues = st.lists(releases, max_size=12, unique=True).map(
    lambda drawn: tuple(sim_image(str(version), engine) for engine, version in drawn)
)


def hops(start: Release, goal: Image, images: tuple[Image, ...]) -> int | None:
    """Return the minimum number of hops, or None if the target is unreachable.

    Unlike the planner, this repeatedly expands the set of reachable versions.
    """
    reached = {start}
    for count in range(1, len(images) + 2):
        if any(_can(one, goal) for one in reached):
            return count
        reached |= {(to.engine, to.version) for to in images for one in reached if _can(one, to)}
    return None


def _can(one: Release, to: Image) -> bool:
    return hop_allowed(*one, to.engine, to.version) is None


@settings(max_examples=100)
@given(start=releases, goal=releases, images=catalogues)
def test_each_hop_is_allowed_and_no_path_is_shorter(start: Release, goal: Release, images: tuple[Image, ...]) -> None:
    target = sim_image(str(goal[1]), goal[0])
    way = find_upgrade_path(start, target, images)
    # The newest patch of a minor version replaces all older ones.
    assert (len(way) or None) == hops(start, target, images)
    if way:
        assert way[-1] is target
        at = [start, *((image.engine, image.version) for image in way)]
        assert all(hop_allowed(*one, *two) is None for one, two in pairwise(at))
        assert set(way[:-1]) <= set(images)
        lines = [(image.engine, image.version.major, image.version.minor) for image in way[:-1]]
        for line, image in zip(lines, way[:-1], strict=True):
            same = [one for one in images if (one.engine, one.version.major, one.version.minor) == line]
            assert image.version == max(one.version for one in same)


@settings(max_examples=100)
@given(start=releases, goal=releases, images=catalogues, origins=st.lists(releases, max_size=4))
def test_after_the_rebuilds_every_hop_can_open_every_index(
    start: Release, goal: Release, images: tuple[Image, ...], origins: list[Release]
) -> None:
    way = find_upgrade_path(start, sim_image(str(goal[1]), goal[0]), images)
    made = {f"index-{at}": origin for at, origin in enumerate(origins)}
    seen = [index(name, created_by=engine, created_on=version) for name, (engine, version) in made.items()]
    for hop in plan_hops(start, way, seen):
        for name, (engine, version) in made.items():
            # The hop lists exactly the indices that are too old.
            opens = oldest_index(hop.image.engine, engine, version, hop.image.version) is None
            assert opens is (name not in hop.rebuild)
        made |= dict.fromkeys(hop.rebuild, (hop.engine, hop.version))
        for engine, version in made.values():
            assert oldest_index(hop.image.engine, engine, version, hop.image.version) is None
