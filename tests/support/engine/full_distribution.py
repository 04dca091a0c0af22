"""Engine distributions that are as complete as public repositories allow.

The test archives have almost no modules. Here, OpenSearch gets all modules, a bundled JDK, and the security,
job-scheduler and k-NN plugins. Elasticsearch 6.8.23 is the vendor's own distribution, with X-Pack.
"""

import os
import re
import shutil
import subprocess
import zipfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.support import needs
from tests.support.engine.secured import fetch_maven_artifact
from tests.support.real_hosts.base import build_dir_once, get_cache_dir, hash_source_files

OPENSEARCH_2, OPENSEARCH_3, ELASTICSEARCH_6 = "opensearch:2.19.1", "opensearch:3.5.0", "elasticsearch:6.8.23"
_JDKS = {OPENSEARCH_2: "21.0.10", OPENSEARCH_3: "25.0.2"}
# Two plugins were not published for 3.5.0. Those of 3.4.0 work, once their descriptors have the new version.
_PLUGINS = {
    OPENSEARCH_2: {"security": "2.19.1.0", "job-scheduler": "2.19.1.0", "knn": "2.19.1.0"},
    OPENSEARCH_3: {"security": "3.4.0.0", "job-scheduler": "3.4.0.0", "knn": "3.5.0.0"},
}
_DOWNLOAD_TIMEOUT_S = 900


def copy_full_distribution(reference: str, directory: Path) -> Path:
    """Copy the engine into the directory.

    The files are hard links to a shared copy, so replace them instead of modifying them in place.
    """
    engine = directory / reference.partition(":")[2]
    return Path(shutil.copytree(prepare_distribution(reference), engine, copy_function=os.link, symlinks=True))


def prepare_distribution(reference: str) -> Path:
    """Return the path of the shared copy of the distribution, downloading it on first use."""
    build = _build_elasticsearch if reference == ELASTICSEARCH_6 else _build_opensearch
    return _get_or_build(reference, partial(build, reference)) / "engine"


def _get_or_build(name: str, build: Callable[[Path], None]) -> Path:
    return build_dir_once(
        get_cache_dir() / f"full-{re.sub('[.:=]', '-', name)}-{hash_source_files(Path(__file__))}", build
    )


def _build_opensearch(reference: str, directory: Path) -> None:
    version = reference.partition(":")[2]
    engine = _extract_engine(
        fetch_maven_artifact("org.opensearch.distribution.integ-test-zip", "opensearch", version, "zip"), directory
    )
    # conda-forge builds the core as a snapshot version, so only its modules are used.
    for module in (_install_conda_package(f"opensearch={version}", directory) / "libexec/opensearch/modules").iterdir():
        if not module.name.startswith("test-") and not (engine / "modules" / module.name).exists():
            shutil.copytree(module, engine / "modules" / module.name)
    jdk = _install_conda_package(f"openjdk={_JDKS[reference]}", directory) / "lib/jvm"
    shutil.copytree(jdk, engine / "jdk", ignore=shutil.ignore_patterns("jmods", "src.zip", "man", "include"))
    shutil.rmtree(directory / "conda")
    for name, release in _PLUGINS[reference].items():
        plugin = engine / "plugins" / f"opensearch-{name}"
        _extract_zip(fetch_maven_artifact("org.opensearch.plugin", plugin.name, release, "zip"), plugin)
        descriptor = plugin / "plugin-descriptor.properties"
        descriptor.write_text(descriptor.read_text().replace(f"version={release[:-2]}", f"version={version}"))


def _build_elasticsearch(reference: str, directory: Path) -> None:
    archive = fetch_maven_artifact(
        "org.elasticsearch.distribution.zip", "elasticsearch", reference.partition(":")[2], "zip"
    )
    engine = _extract_engine(archive, directory)
    shutil.copytree(
        _install_conda_package("openjdk=11", directory) / "lib/jvm",
        engine / "jdk",
        ignore=shutil.ignore_patterns("jmods"),
    )
    shutil.rmtree(directory / "conda")


def _install_conda_package(package: str, directory: Path) -> Path:
    prefix = directory / "conda" / package.partition("=")[0]
    command = [
        needs.require_micromamba(),
        "create",
        "-qy",
        "-r",
        directory / "conda/root",
        "-p",
        prefix,
        "-c",
        "conda-forge",
    ]
    subprocess.run(
        [*map(str, command), "--no-deps", package], check=True, timeout=_DOWNLOAD_TIMEOUT_S, stdout=subprocess.DEVNULL
    )
    return prefix


def _extract_engine(archive: Path, directory: Path) -> Path:
    _extract_zip(archive, directory)
    (top,) = directory.iterdir()
    return top.rename(directory / "engine")


def _extract_zip(archive: Path, directory: Path) -> None:
    """Extract a zip file, with permissions that let all users read its files and run its executables."""
    with zipfile.ZipFile(archive) as opened:
        for entry in opened.infolist():
            path = Path(opened.extract(entry, directory))
            path.chmod(0o755 if entry.is_dir() or entry.external_attr >> 16 & 0o100 else 0o644)
