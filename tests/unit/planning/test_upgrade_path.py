"""Tests that the planner finds the shortest upgrade path between two releases."""

from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.images.catalog import ImageCatalog
from shardlift.model import EngineKind, Image, ObservedIndex, Version
from shardlift.planning.paths.upgrade_path import find_upgrade_path, plan_hops
from shardlift.planning.paths.versions import find_index_version_problem, find_upgrade_problem
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.observations import make_observed_index

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
Release = tuple[EngineKind, Version]

SHIPPED = ImageCatalog(Path("/nowhere")).list_images()


def parse_release(text: str) -> Release:
    engine, version = text.split(":")
    return EngineKind(engine), Version.parse(version)


def get_shipped_image(reference: str) -> Image:
    return next(image for image in SHIPPED if image.reference == reference)


@pytest.mark.parametrize(
    ("start", "target", "via", "expected"),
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
def test_upgrade_paths_are_found_in_shipped_catalog(
    start: str, target: str, via: list[str], expected: list[str]
) -> None:
    path = find_upgrade_path(
        parse_release(start), get_shipped_image(target), SHIPPED, [get_shipped_image(reference) for reference in via]
    )
    assert [image.reference for image in path] == expected


def test_path_prefers_image_with_highest_priority() -> None:
    other = replace(get_shipped_image("opensearch:2.19.6"), id="other", priority=1000)
    path = find_upgrade_path(
        parse_release("opensearch:1.3.20"), get_shipped_image("opensearch:3.4.0"), (*SHIPPED, other)
    )
    assert [image.id for image in path] == ["other", get_shipped_image("opensearch:3.4.0").id]


def make_index_with_version(name: str, created: str | None) -> ObservedIndex:
    by, on = parse_release(created) if created else (None, None)
    return make_observed_index(name, created_by=by, created_on=on)


def test_each_hop_lists_indices_to_rebuild() -> None:
    stops = ["elasticsearch:7.10.2", "opensearch:1.3.20", "opensearch:2.19.4", "opensearch:3.4.0"]
    path = [get_shipped_image(reference) for reference in stops]
    old = [
        make_index_with_version("from-6.8", "elasticsearch:6.8.23"),
        make_index_with_version("from-7.10", "elasticsearch:7.10.2"),
    ]
    planned = plan_hops(parse_release("elasticsearch:6.8.23"), path, old)
    assert [(hop.source, hop.image.reference, hop.rebuild) for hop in planned] == [
        ("elasticsearch:6.8.23", stops[0], ()),
        ("elasticsearch:7.10.2", stops[1], ()),
        # 2.x cannot open indices of 6.x, and 3.x cannot open those that 1.3 has rebuilt.
        ("opensearch:1.3.20", stops[2], ("from-6.8",)),
        ("opensearch:2.19.4", stops[3], ("from-6.8", "from-7.10")),
    ]


def test_index_of_unknown_version_is_rebuilt_before_first_hop() -> None:
    planned = plan_hops(
        parse_release("opensearch:1.3.20"),
        [get_shipped_image("opensearch:2.19.4")],
        [make_index_with_version("who-knows", None)],
    )
    assert planned[0].rebuild == ("who-knows",)


_LINES = [
    *((ES, major, minor) for major, minor in ((6, 7), (6, 8), (7, 0), (7, 10), (7, 17), (8, 0), (8, 18), (8, 19))),
    *((ES, 9, minor) for minor in (0, 1)),
    *((OS, major, minor) for major, minor in ((1, 0), (1, 3), (2, 0), (2, 4), (2, 19), (3, 0), (3, 4), (4, 0))),
]
releases = st.tuples(st.sampled_from(_LINES), st.integers(0, 2)).map(
    lambda drawn: (drawn[0][0], Version(drawn[0][1], drawn[0][2], drawn[1]))
)
catalogs = st.lists(releases, max_size=12, unique=True).map(
    lambda drawn: tuple(make_sim_image(str(version), engine) for engine, version in drawn)
)


def count_minimum_hops(start: Release, target: Image, images: tuple[Image, ...]) -> int | None:
    """Return the minimum number of hops, or None if the target is unreachable.

    Unlike the planner, this repeatedly expands the set of reachable versions.
    """
    reached = {start}
    for count in range(1, len(images) + 2):
        if any(_can_upgrade(release, target) for release in reached):
            return count
        reached |= {(to.engine, to.version) for to in images for release in reached if _can_upgrade(release, to)}
    return None


def _can_upgrade(release: Release, to: Image) -> bool:
    return find_upgrade_problem(*release, to.engine, to.version) is None


@pytest.mark.slow
@settings(max_examples=100)
@given(start=releases, goal=releases, images=catalogs)
def test_upgrade_path_is_valid_and_shortest(start: Release, goal: Release, images: tuple[Image, ...]) -> None:
    target = make_sim_image(str(goal[1]), goal[0])
    path = find_upgrade_path(start, target, images)
    # The newest patch of a minor version replaces all older ones.
    assert (len(path) or None) == count_minimum_hops(start, target, images)
    if path:
        assert path[-1] is target
        at = [start, *((image.engine, image.version) for image in path)]
        assert all(find_upgrade_problem(*one, *two) is None for one, two in pairwise(at))
        assert set(path[:-1]) <= set(images)
        lines = [(image.engine, image.version.major, image.version.minor) for image in path[:-1]]
        for line, image in zip(lines, path[:-1], strict=True):
            same = [
                candidate
                for candidate in images
                if (candidate.engine, candidate.version.major, candidate.version.minor) == line
            ]
            assert image.version == max(candidate.version for candidate in same)


@pytest.mark.slow
@settings(max_examples=100)
@given(start=releases, goal=releases, images=catalogs, origins=st.lists(releases, max_size=4))
def test_rebuilds_make_all_indices_compatible_with_each_hop(
    start: Release, goal: Release, images: tuple[Image, ...], origins: list[Release]
) -> None:
    path = find_upgrade_path(start, make_sim_image(str(goal[1]), goal[0]), images)
    created = {f"index-{at}": origin for at, origin in enumerate(origins)}
    seen = [
        make_observed_index(name, created_by=engine, created_on=version) for name, (engine, version) in created.items()
    ]
    for hop in plan_hops(start, path, seen):
        for name, (engine, version) in created.items():
            # The hop lists exactly the indices that are too old.
            opens = find_index_version_problem(hop.image.engine, engine, version, hop.image.version) is None
            assert opens is (name not in hop.rebuild)
        created |= dict.fromkeys(hop.rebuild, (hop.engine, hop.version))
        for engine, version in created.values():
            assert find_index_version_problem(hop.image.engine, engine, version, hop.image.version) is None
