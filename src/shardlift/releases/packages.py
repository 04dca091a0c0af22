"""Detection of the package that provides an engine: the vendor's own, or that of a product that bundles it."""

from dataclasses import dataclass
from pathlib import PurePosixPath

from shardlift.model import EngineKind, ObservedNode, Version

_LAST_OSS = Version(7, 10, 2)  # the last release that also exists without X-Pack, as elasticsearch-oss


@dataclass(frozen=True, slots=True)
class Product:
    """A product that bundles an engine. `package` is the name of its package, systemd unit and directory.

    `config` is the engine's configuration directory, or empty if the product regenerates the files at each start.
    """

    name: str
    vendor: str
    package: str
    config: str
    guide: str


# https://github.com/wazuh/wazuh-indexer, distribution/packages. Its nodes may report `rpm` on Debian and in containers.
WAZUH = Product(
    "the Wazuh indexer",
    "Wazuh",
    "wazuh-indexer",
    "/etc/wazuh-indexer",
    "https://documentation.wazuh.com/current/upgrade-guide/upgrading-central-components.html",
)
# https://github.com/Graylog2/fpm-recipes, recipes/graylog-datanode. It runs an OpenSearch archive from `dist/`.
DATA_NODE = Product(
    "Graylog's Data Node",
    "Graylog",
    "graylog-datanode",
    "",
    "https://go2docs.graylog.org/current/downloading_and_installing_graylog/install_graylog_data_node.htm",
)


def detect_product(home: str) -> Product | None:
    """Return the product that owns the engine's home directory, or None.

    Path components are matched by prefix, because an archive's directory name ends with a version.
    """
    parts = PurePosixPath(home).parts
    return next(
        (product for product in (WAZUH, DATA_NODE) if any(part.startswith(product.package) for part in parts)), None
    )


def is_vendor_packaged(node: ObservedNode) -> bool:
    """Return whether the node runs from the engine vendor's deb or rpm package.

    A repackaged engine reports the same build type, but uses a different directory.
    """
    home = PurePosixPath("/usr/share", node.engine)
    return node.installed_as in {"deb", "rpm"} and PurePosixPath(node.home or home) == home


def get_vendor_package_name(node: ObservedNode, version: Version) -> str:
    """Return the name of the vendor's package that provides this version for the node."""
    oss = node.engine is EngineKind.ELASTICSEARCH and node.flavor == "oss" and version <= _LAST_OSS
    return f"{node.engine}-oss" if oss else str(node.engine)


def find_systemd_unit(node: ObservedNode) -> str | None:
    """Return the node's systemd unit as its host reported it, or else its package's. None if it is unknown."""
    if node.service or node.neighbors:
        return node.service.unit.removesuffix(".service") if node.service else None
    product = detect_product(node.home)
    return product.package if product else str(node.engine) if is_vendor_packaged(node) else None


def find_config_dir(node: ObservedNode) -> str | None:
    """Return the editable configuration directory of the node's package, or None if it is unknown."""
    product = detect_product(node.home)
    return product.config or None if product else f"/etc/{node.engine}" if is_vendor_packaged(node) else None
