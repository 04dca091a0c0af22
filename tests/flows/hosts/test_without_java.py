"""Tests that cluster creation fails before the download, with a remedy, if no suitable Java is installed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.config.settings import Settings, load_settings
from shardlift.demo.stage import fetch
from shardlift.errors import DriverError
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from tests.support.web_receiver import receiving


@pytest.fixture
def settings(fast_home: Path) -> Iterator[Settings]:
    """Yield settings with an image that requires a nonexistent Java version, and whose download would fail."""
    made = load_settings(home=fast_home)
    catalogue = Catalogue(made.images_path)
    known = catalogue.find("opensearch:2.19.4")
    with receiving() as url:
        catalogue.put(
            replace(known, id="later", display_name="later", java_min=98, java_max=99, coordinates=None, url=url)
        )
        yield made


def test_a_new_cluster(settings: Settings, shardlift: Callable[..., tuple[int, str, str]]) -> None:
    code, _, err = shardlift("cluster", "create", "books", "--image", "later")
    assert code == 1
    assert "requires Java 98 to 99" in err
    assert "remedy: install Java 98 to 99" in err
    assert not ImageStore(settings.images_path).is_pulled(Catalogue(settings.images_path).find("later"))


def test_the_demo(settings: Settings) -> None:
    with pytest.raises(DriverError, match="requires Java 98 to 99"):
        fetch(settings, ("later",))
