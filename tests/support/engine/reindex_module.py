"""The `reindex` engine module, assembled from Maven artifacts because the test archives lack it."""

import shutil
from pathlib import Path

from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import EngineKind
from tests.support.engine.cluster import clone_images_dir
from tests.support.engine.secured import fetch_maven_artifact

_CLASSES = {
    EngineKind.ELASTICSEARCH: "org.elasticsearch.reindex.ReindexPlugin",
    EngineKind.OPENSEARCH: "org.opensearch.index.reindex.ReindexPlugin",
}
# The module supports reindexing from a remote cluster, and does not start without an HTTP client.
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
    module = directory / "modules" / "reindex"
    module.mkdir()
    engine_artifacts = (
        (f"org.{engine}.plugin", "reindex-client", version),
        (f"org.{engine}", f"{engine}-ssl-config", version),
        (f"org.{engine}.client", f"{engine}-rest-client", version),
    )
    for group, name, number in (*engine_artifacts, *_HTTP):
        shutil.copy(fetch_maven_artifact(group, name, number, "jar"), module)
    lines = {
        "description": "reindex",
        "name": "reindex",
        "version": version,
        "classname": _CLASSES[EngineKind(engine)],
        "java.version": "1.8",
        f"{engine}.version": version,
    }
    (module / "plugin-descriptor.properties").write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    for path in (module, *module.iterdir()):
        path.chmod(0o755 if path.is_dir() else 0o644)
