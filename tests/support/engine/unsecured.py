"""Engines without OpenSearch's security plugin, which the tests cannot obtain for every release."""

import os
import shutil
from pathlib import Path

from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from tests.support import needs
from tests.support.engine.cluster import get_shared_images_dir


def unpack_unsecured_engine(reference: str, directory: Path) -> Path:
    """Copy an engine and a JVM that can run it. The engine's files are hard links that all tests share."""
    store = ImageStore(get_shared_images_dir())
    image = ImageCatalog(get_shared_images_dir()).find(reference)
    store.pull(image)
    home = directory / str(image.version)
    shutil.copytree(store.unpack(image), home, copy_function=os.link, symlinks=True)
    (home / "plugins").mkdir(exist_ok=True)
    unneeded = shutil.ignore_patterns("jmods", "src.zip")
    shutil.copytree(needs.require_java(reference).home, home / "jdk", ignore_dangling_symlinks=True, ignore=unneeded)
    return home
