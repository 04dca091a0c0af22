"""Tests for parsing release names from user input, and for the suggestions for unknown releases."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import NotFoundError, UsageError
from shardlift.images.catalog import ImageCatalog
from shardlift.images.selection import select_release
from shardlift.model.values.releases import find_similar_releases, normalize_release
from shardlift.releases.dates import list_known_releases
from shardlift.releases.references import resolve_release_reference


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        ("opensearch:3.4.0", "opensearch:3.4.0"),
        ("OpenSearch:3.4.0", "opensearch:3.4.0"),
        ("opensearch-3.4.0", "opensearch:3.4.0"),
        ("OpenSearch 3.4.0", "opensearch:3.4.0"),
        (' "opensearch:v3.4.0" ', "opensearch:3.4.0"),
        ("opensearchproject/opensearch:3.4.0", "opensearch:3.4.0"),
        ("elasticsearch:9.2", "elasticsearch:9.2"),
        ("3.4.0", "opensearch:3.4.0"),
        ("v3.4", "opensearch:3.4"),
        ("3.x", "opensearch:3"),
        ("3.4.X", "opensearch:3.4"),
        ("LATEST", "opensearch:latest"),
        ("elasticsearch:latest", "elasticsearch:latest"),
        ("elasticsearch=1:8.19.4-1", "elasticsearch:8.19.4"),
        ("1:3.4.0-1", "opensearch:3.4.0"),
        *((other, other) for other in ("3.0.0-beta1", "9.0.0-SNAPSHOT", "opensearch:", "es", "3.", "3,4", "kibana:9")),
        ("3.4.0_1.0.0_1124", "3.4.0_1.0.0_1124"),
        ("1f0d6a3e-3a0f-5d6b-9a55-6a0c4f0f7c11 ", "1f0d6a3e-3a0f-5d6b-9a55-6a0c4f0f7c11"),
    ],
)
def test_release_name_is_normalized_for_opensearch_cluster(typed: str, read: str) -> None:
    assert normalize_release(typed, "opensearch") == read


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("3.4", "opensearch:3.4.0"),
        ("OpenSearch 2.x", "opensearch:2.19.6"),
        ("elasticsearch=1:8.19.14-1", "elasticsearch:8.19.14"),
    ],
)
def test_catalog_infers_engine_from_unambiguous_version(tmp_path: Path, typed: str, expected: str) -> None:
    assert ImageCatalog(tmp_path).find(typed).reference == expected


def test_latest_resolves_to_newest_release_of_engine(tmp_path: Path) -> None:
    catalog = ImageCatalog(tmp_path)
    newest = {image.engine: image for image in sorted(catalog.list_images(), key=lambda image: image.version)}
    for engine, image in newest.items():
        assert catalog.find(catalog.normalize_reference("latest", engine)) == catalog.find(image.id.upper()) == image
        on_hosts = resolve_release_reference(f"{engine}:latest", ())
        assert on_hosts is not None
        assert on_hosts.version == max(list_known_releases(engine))
    with pytest.raises(UsageError) as raised:
        catalog.find("latest")
    assert (raised.value.field, raised.value.value) == ("image", "latest")
    assert all(image.reference in raised.value.message for image in newest.values())


def test_custom_image_name_takes_precedence_over_release(tmp_path: Path) -> None:
    catalog = ImageCatalog(tmp_path)
    custom = catalog.save_image(replace(catalog.find("opensearch:2.19.4"), id="own", display_name="latest"))
    assert catalog.find(catalog.normalize_reference("latest", "opensearch")) == custom


def test_unknown_release_suggests_similar_releases() -> None:
    known = ["elasticsearch:8.4.0", "opensearch:2.19.4", "opensearch:3.4.0"]
    assert normalize_release("3.4.0") == "3.4.0"
    assert (
        find_similar_releases("3.4.0", known)
        == find_similar_releases("elasticsearch:3.4.0", known)
        == ["opensearch:3.4.0"]
    )
    assert find_similar_releases("opensaerch:2.19", known) == ["opensearch:2.19.4"]
    assert find_similar_releases("opensearch:2.20", known) == ["opensearch:2.19.4"]
    assert find_similar_releases("opensearch:4", known) == find_similar_releases("opensearch", known) == known[1:]
    assert find_similar_releases("kibana", known) == []


def test_unknown_partial_version_suggests_a_full_version_that_works() -> None:
    with pytest.raises(NotFoundError) as raised:
        select_release("opensearch:3.999", (), ())
    suggested = raised.value.remedy.rpartition(" ")[2]
    assert select_release(f"opensearch:{suggested}", (), ()).reference == "opensearch:3.999.0"
