"""Tests that cluster creation fails before the download, with a remedy, if no suitable Java is installed."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.config.settings import Settings, load_settings
from shardlift.demo.environment import fetch_images
from shardlift.errors import DriverError
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from tests.support.web_receiver import run_webhook_receiver


@pytest.fixture
def settings(fast_home: Path) -> Iterator[Settings]:
    """Yield settings with an image that requires a nonexistent Java version, and whose download would fail."""
    loaded = load_settings(home=fast_home)
    catalog = ImageCatalog(loaded.images_path)
    known = catalog.find("opensearch:2.19.4")
    with run_webhook_receiver() as url:
        catalog.save_image(
            replace(known, id="later", display_name="later", java_min=98, java_max=99, coordinates=None, url=url)
        )
        yield loaded


def test_cluster_create_fails_before_download_without_java(
    settings: Settings, shardlift: Callable[..., tuple[int, str, str]]
) -> None:
    code, _, err = shardlift("cluster", "create", "books", "--image", "later")
    assert code == 1
    assert "requires Java 98 to 99" in err
    assert "remedy: install Java 98 to 99" in err
    assert not ImageStore(settings.images_path).is_pulled(ImageCatalog(settings.images_path).find("later"))


def test_demo_fails_without_required_java_version(settings: Settings) -> None:
    with pytest.raises(DriverError, match="requires Java 98 to 99"):
        fetch_images(settings, ("later",))
