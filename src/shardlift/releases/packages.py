"""Which package an engine comes from: its vendor's, or that of a product that brings its own engine."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import PurePosixPath

from shardlift.model import EngineKind, NodeSeen, Version

_LAST_OSS = Version(7, 10, 2)  # the last release that also exists without X-Pack, as elasticsearch-oss


@dataclass(frozen=True, slots=True)
class Product:
    """A product with an engine inside. Its package, its unit and its folder are all called `package`.

    `config`: the folder with the engine's files; empty if the product writes them anew at each start.
    """

    name: str
    maker: str
    package: str
    config: str
    guide: str


# https://github.com/wazuh/wazuh-indexer, distribution/packages. Its nodes may say `rpm` on Debian and in containers.
WAZUH = Product(
    "the Wazuh indexer",
    "Wazuh",
    "wazuh-indexer",
    "/etc/wazuh-indexer",
    "https://documentation.wazuh.com/current/upgrade-guide/upgrading-central-components.html",
)
# https://github.com/Graylog2/fpm-recipes, recipes/graylog-datanode. It starts an archive of OpenSearch in `dist/`.
DATA_NODE = Product(
    "Graylog's Data Node",
    "Graylog",
    "graylog-datanode",
    "",
    "https://go2docs.graylog.org/current/downloading_and_installing_graylog/install_graylog_data_node.htm",
)


def product_at(home: str) -> Product | None:
    """Return the product that keeps its engine in this folder. The folder of an archive ends with a version."""
    parts = PurePosixPath(home).parts
    return next((one for one in (WAZUH, DATA_NODE) if any(part.startswith(one.package) for part in parts)), None)


def is_packaged(node: NodeSeen) -> bool:
    """Return whether the node runs from a deb or rpm of the engine's vendor.

    Who packs the engine anew keeps its word for the kind of build, but not its folder.
    """
    home = PurePosixPath("/usr/share", node.engine)
    return node.installed_as in {"deb", "rpm"} and PurePosixPath(node.home or home) == home


def vendor_package(node: NodeSeen, version: Version) -> str:
    """Return the name of the vendor's package that has this version for the node."""
    oss = node.engine is EngineKind.ELASTICSEARCH and node.flavor == "oss" and version <= _LAST_OSS
    return f"{node.engine}-oss" if oss else str(node.engine)


def unit_of(node: NodeSeen) -> str | None:
    """Return the unit that the node's package brings. None if only its operator knows what starts the node."""
    product = product_at(node.home)
    return product.package if product else str(node.engine) if is_packaged(node) else None


def config_of(node: NodeSeen) -> str | None:
    """Return the folder in which the node's package keeps the files that operators edit. None if that is unknown."""
    product = product_at(node.home)
    return product.config or None if product else f"/etc/{node.engine}" if is_packaged(node) else None
