"""Tests for parsing release names from user input, and for the suggestions for unknown releases."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import UsageError
from shardlift.images.catalogue import Catalogue
from shardlift.model.values.releases import release, similar
from shardlift.releases.dates import releases
from shardlift.releases.plain import host_release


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
        ("Open Search 3.4", "opensearch:3.4"),
        ("OpenSearch\u00a0version 3.4", "opensearch:3.4"),
        ("OS 3.4", "opensearch:3.4"),
        ("ES8", "elasticsearch:8"),
        ("Elastic Search 8.19", "elasticsearch:8.19"),
        ("3.x", "opensearch:3"),
        ("3.4.X", "opensearch:3.4"),
        ("opensearch=3.*", "opensearch:3"),
        ("LATEST", "opensearch:latest"),
        ("elasticsearch:latest", "elasticsearch:latest"),
        ("elasticsearch=1:8.19.4-1", "elasticsearch:8.19.4"),
        ("1:3.4.0-1", "opensearch:3.4.0"),
        ("opensearch-3.4.0-1.x86_64", "opensearch:3.4.0"),
        ("opensearch-3.4.0-linux-x64.tar.gz", "opensearch:3.4.0"),
        ("docker.elastic.co/elasticsearch/elasticsearch:8.19.4-arm64", "elasticsearch:8.19.4"),
        *((other, other) for other in ("3.0.0-beta1", "9.0.0-SNAPSHOT", "opensearch:", "es", "3.", "3,4", "kibana:9")),
        ("3.4.0_1.0.0_1124", "3.4.0_1.0.0_1124"),
        ("1f0d6a3e-3a0f-5d6b-9a55-6a0c4f0f7c11 ", "1f0d6a3e-3a0f-5d6b-9a55-6a0c4f0f7c11"),
    ],
)
def test_a_release_of_a_cluster_with_opensearch(typed: str, read: str) -> None:
    assert release(typed, "opensearch") == read


@pytest.mark.parametrize(
    ("typed", "found"),
    [
        ("3.4", "opensearch:3.4.0"),
        ("Open Search 2.x", "opensearch:2.19.6"),
        ("elasticsearch=1:8.19.14-1", "elasticsearch:8.19.14"),
    ],
)
def test_the_catalogue_finds_a_release_of_the_one_engine_that_has_it(tmp_path: Path, typed: str, found: str) -> None:
    assert Catalogue(tmp_path).find(typed).reference == found


def test_latest_is_the_newest_release_of_an_engine(tmp_path: Path) -> None:
    catalogue = Catalogue(tmp_path)
    newest = {image.engine: image for image in sorted(catalogue.all(), key=lambda image: image.version)}
    for engine, image in newest.items():
        assert catalogue.find(catalogue.plain("latest", engine)) == catalogue.find(image.id.upper()) == image
        on_hosts = host_release(f"{engine}:latest", ())
        assert on_hosts is not None
        assert on_hosts.version == max(releases(engine))
    with pytest.raises(UsageError, match=r"'latest' could mean elasticsearch:\S+ or opensearch:\S+"):
        catalogue.find("latest")


def test_the_name_of_an_own_image_comes_before_a_release(tmp_path: Path) -> None:
    catalogue = Catalogue(tmp_path)
    own = catalogue.put(replace(catalogue.find("opensearch:2.19.4"), id="own", display_name="latest"))
    assert catalogue.find(catalogue.plain("latest", "opensearch")) == own


def test_a_version_alone_suggests_the_engines_that_have_it() -> None:
    known = ["elasticsearch:8.4.0", "opensearch:2.19.4", "opensearch:3.4.0"]
    assert release("3.4.0") == "3.4.0"
    assert similar("3.4.0", known) == similar("elasticsearch:3.4.0", known) == ["opensearch:3.4.0"]
    assert similar("opensaerch:2.19", known) == ["opensearch:2.19.4"]
    assert similar("opensearch:2.20", known) == ["opensearch:2.19.4"]
    assert similar("opensearch:4", known) == similar("opensearch", known) == known[1:]
    assert similar("kibana", known) == []
