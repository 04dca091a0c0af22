"""The engine modules that the test archives lack: from Maven artifacts, or as small stand-ins."""

import shutil
from collections.abc import Iterable
from pathlib import Path

from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import EngineKind
from tests.support import needs
from tests.support.engine.cluster import clone_images_dir
from tests.support.engine.secured import compile_plugin, fetch_maven_artifact

_CLASSES = {
    EngineKind.ELASTICSEARCH: "org.elasticsearch.reindex.ReindexPlugin",
    EngineKind.OPENSEARCH: "org.opensearch.index.reindex.ReindexPlugin",
}
_DATA_STREAM_PLUGINS = {
    "elasticsearch:7.17.29": "DataStreamTimestamp.java",
    "elasticsearch:8.19.21": "DataStreamEndpoints.java",
}
# The reindex module supports reindexing from a remote cluster, and does not start without an HTTP client.
_HTTP = (
    ("org.apache.httpcomponents", "httpclient", "4.5.14"),
    ("org.apache.httpcomponents", "httpcore", "4.4.16"),
    ("org.apache.httpcomponents", "httpcore-nio", "4.4.16"),
    ("org.apache.httpcomponents", "httpasyncclient", "4.1.5"),
)


def prepare_images_with_reindex(home: Path, reference: str) -> Path:
    """Return an image directory in which the given image supports `_reindex`, as the full distribution does."""
    images = clone_images_dir(home, reference)
    image = ImageCatalog(images).find(reference)
    install_reindex_module(ImageStore(images).get_engine_path(image.id), reference)
    return images


def install_reindex_module(directory: Path, reference: str) -> None:
    """Install the reindex module into an unpacked engine."""
    engine, version = reference.split(":")
    engine_artifacts = (
        (f"org.{engine}.plugin", "reindex-client", version),
        (f"org.{engine}", f"{engine}-ssl-config", version),
        (f"org.{engine}.client", f"{engine}-rest-client", version),
    )
    _install_module(
        directory / "modules" / "reindex", reference, _CLASSES[EngineKind(engine)], (*engine_artifacts, *_HTTP)
    )


def install_search_pipelines(directory: Path, reference: str) -> None:
    """Install OpenSearch's processors for search pipelines. The one for scripts does not work."""
    name, main_class = (
        "search-pipeline-common",
        "org.opensearch.search.pipeline.common.SearchPipelineCommonModulePlugin",
    )
    artifact = ("org.opensearch.plugin", name, reference.partition(":")[2])
    _install_module(directory / "modules" / name, reference, main_class, [artifact])


def install_data_streams(directory: Path, reference: str) -> None:
    """Install what a release needs for data streams, if there is a stand-in for it."""
    if source := _DATA_STREAM_PLUGINS.get(reference):
        java = needs.require_java("elasticsearch:8.19.21").home
        compile_plugin(directory / "plugins" / "data-streams", java, Path(__file__).with_name(source), "data streams")


def _install_module(module: Path, reference: str, main_class: str, artifacts: Iterable[tuple[str, str, str]]) -> None:
    engine, version = reference.split(":")
    module.mkdir()
    for group, name, number in artifacts:
        shutil.copy(fetch_maven_artifact(group, name, number, "jar"), module)
    lines = {
        "description": module.name,
        "name": module.name,
        "version": version,
        "classname": main_class,
        "java.version": "1.8",
        f"{engine}.version": version,
    }
    (module / "plugin-descriptor.properties").write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    for path in (module, *module.iterdir()):
        path.chmod(0o755 if path.is_dir() else 0o644)
