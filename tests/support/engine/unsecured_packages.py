"""Packages of OpenSearch 1, 2 and 3 without the security plugin, each with a bundled JDK."""

import shutil
from functools import partial
from pathlib import Path

from tests.support.engine.full_distribution import OPENSEARCH_2, OPENSEARCH_3, prepare_distribution
from tests.support.engine.unsecured import unpack_unsecured_engine
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import build_dir_once, hash_source_files

# Each release, and the full distribution that provides its JDK. OpenSearch 3 behaves differently on Java 21 and 25.
_JDK_SOURCES = {"opensearch:1.3.20": OPENSEARCH_2, "opensearch:2.19.4": OPENSEARCH_2, "opensearch:3.3.2": OPENSEARCH_3}


def build_unsecured_debs() -> Path:
    """Return the apt repository. Call this before joining the hosts' network."""
    build = partial(packages._build_apt_repository, references=list(_JDK_SOURCES), fill=_unpack_with_jdk)
    return build_dir_once(packages.get_share_dir() / f"repo-unsecured-{hash_source_files(Path(__file__))}", build)


def _unpack_with_jdk(reference: str, directory: Path) -> Path:
    """Copy the files, because tar fails if another build adds a hard link to a file that it is reading."""
    linked, home = unpack_unsecured_engine(reference, directory), directory / "engine"
    shutil.copytree(linked, home, ignore=shutil.ignore_patterns("jdk"))
    shutil.rmtree(linked)
    shutil.copytree(prepare_distribution(_JDK_SOURCES[reference]) / "jdk", home / "jdk")
    return home
