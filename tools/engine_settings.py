"""Record the settings that each release supports: `PYTHONPATH=. engine_settings.py` writes tests/data/settings.json.

The tool reads the setting names that the engine's JARs declare, including X-Pack's. It then probes one real node of
each minor version with all names from that release and earlier ones. `tests/unit/releases/test_removed_settings.py`
compares the results with `releases/removed_settings.toml`. Requires a JDK. Results are cached in `.cache/settings`, so
a second run only probes new releases.
"""

import asyncio
import json
import subprocess
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import httpx
from jgo.maven import MavenContext

from shardlift.config.settings import load_settings
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.local import jvm
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import EngineKind, Image, Version
from shardlift.model.discovery import BOOTSTRAP
from tests.support.engine.cluster import get_shared_images_dir, run_real_cluster

ROOT = Path(__file__).parents[1]
_CACHE = ROOT / ".cache" / "settings"
_RESULT = ROOT / "tests" / "data" / "settings.json"
_FORK = Version(7, 10, 2)  # the last Elasticsearch release that can be upgraded to OpenSearch

_X_PACK_DEPENDENCIES = (
    ("org.apache.httpcomponents", "httpclient", "4.5.14"),
    ("org.apache.httpcomponents", "httpcore", "4.4.16"),
    ("com.unboundid", "unboundid-ldapsdk", "4.0.8"),
)
# X-Pack core declares these settings for modules that the archives lack, so the nodes reject them.
_X_PACK_PREFIXES = ("xpack.", "ccr.", "slm.", "index.lifecycle.", "indices.lifecycle.", "async_search.")


def list_latest_releases() -> list[Image]:
    """Return the latest release of each minor version in the catalog, in upgrade order."""
    images = sorted(
        ImageCatalog(get_shared_images_dir()).list_images(), key=lambda image: (image.engine, image.version)
    )
    return list({(image.engine, image.version.major, image.version.minor): image for image in images}.values())


def is_predecessor(earlier: Image, later: Image) -> bool:
    if earlier.engine is later.engine:
        return earlier.version < later.version
    return later.engine is EngineKind.OPENSEARCH and earlier.version <= _FORK


def read_declared_settings(image: Image) -> dict[str, int]:
    """Return the setting names declared in a release's JARs. `*` stands for a user-defined part.

    Each name maps to the major version from which only old indices may have the setting, or to 0.
    """
    store = ImageStore(get_shared_images_dir())
    store.pull(image)
    home = store.unpack(image)
    jars = [*sorted(home.glob("lib/*.jar")), *sorted(home.glob("modules/*/*.jar"))]
    if image.engine is EngineKind.ELASTICSEARCH and not (home / "modules" / "x-pack-core").exists():
        maven = MavenContext(repo_cache=_CACHE / "maven")
        parts = (("org.elasticsearch.plugin", "x-pack-core", str(image.version)), *_X_PACK_DEPENDENCIES)
        jars += [maven.project(group, name).at_version(at).artifact().resolve() for group, name, at in parts]
    jdks = [candidate for candidate in jvm.discover_jvms(load_settings()) if "jdk.compiler" in candidate.modules]
    java = max(jdks, key=lambda jdk: jdk.feature).home / "bin" / "java"
    argv = [
        str(arg) for arg in (java, "-XX:TieredStopAtLevel=1", ROOT / "tools/SettingNames.java", image.engine, *jars)
    ]
    lines = subprocess.run(argv, check=True, capture_output=True, text=True, cwd=_CACHE).stdout.splitlines()
    print(*(f"{image.reference}: {line}\n" for line in lines if line.startswith("unread ")), sep="", end="")
    rows = ((*line.split()[1:], "0") for line in lines if line.startswith(("setting ", "removed ")))
    return {f"{name}*" if name.endswith(".") else name: int(major) for name, major, *_ in rows}


def is_known_setting(node: httpx.Client, name: str) -> bool:
    """Return whether the node recognizes a setting, even if it rejects the value or a dynamic update."""
    key = name.replace("*", "x")
    if name.startswith("index."):
        response = node.put("/_template/asked", json={"index_patterns": ["asked"], "settings": {key: "1"}})
        return "unknown setting" not in response.text
    return "not recognized" not in node.put("/_cluster/settings", json={"transient": {key: None}}).text


def probe_node_settings(url: str, given: Iterable[str], names: set[str]) -> dict[str, list[str]]:
    """Return the settings that a node recognizes (`knows`), and those it sets without being configured to (`adds`)."""
    with httpx.Client(base_url=url, timeout=120, trust_env=False) as node:
        (node_info,) = node.get("/_nodes/settings?flat_settings=true").json()["nodes"].values()
        listed = node.get("/_cluster/settings?include_defaults=true&flat_settings=true").json()["defaults"]
        # The defaults include node-specific keys, such as node.attr.zone, which a pattern already covers.
        listed = {name for name in listed if name in names or name not in node_info["settings"]}
        known = listed | {name for name in names - listed if is_known_setting(node, name)}
    return {"knows": sorted(known), "adds": sorted(node_info["settings"].keys() - set(given))}


async def probe_release(image: Image, names: set[str]) -> dict[str, list[str]]:
    async with run_real_cluster(image.reference, count=1) as cluster:
        (node,) = cluster.nodes
        configured = SettingsFile(cluster.get_config_path(node).read_bytes(), "file").settings
        return await asyncio.to_thread(probe_node_settings, node.url, configured, names)


def load_or_compute[T](name: str, compute: Callable[[], T]) -> T:
    file = _CACHE / f"{name}.json"
    if not file.exists():
        file.write_text(json.dumps(compute()))
    value: T = json.loads(file.read_text())
    return value


def group_by_releases(names: Mapping[Image, Iterable[str]]) -> dict[str, list[str]]:
    """Group setting names by the set of releases that have them, which makes the output much shorter."""
    releases_of: dict[str, list[str]] = defaultdict(list)
    for image, image_settings in names.items():
        for name in image_settings:
            releases_of[name].append(image.reference)
    groups: dict[str, list[str]] = defaultdict(list)
    for name in sorted(releases_of):
        groups[" ".join(releases_of[name])].append(name)
    return groups


def examine_release(image: Image, earlier: set[str]) -> tuple[set[str], set[str], dict[str, list[str]]]:
    file = f"{image.engine}-{image.version}"
    declared = load_or_compute(f"{file}-declared", lambda: read_declared_settings(image))
    names = set(declared)
    retired = {name for name, major in declared.items() if 0 < major <= image.version.major}
    return names, retired, load_or_compute(file, lambda: asyncio.run(probe_release(image, names | earlier)))


def main() -> None:
    _CACHE.mkdir(parents=True, exist_ok=True)
    known: dict[Image, set[str]] = {}
    unverified: dict[Image, set[str]] = {}
    added: dict[str, list[str]] = {}
    for image in list_latest_releases():
        earlier = {name for other in known if is_predecessor(other, image) for name in known[other] | unverified[other]}
        names, retired, results = examine_release(image, earlier)
        known[image] = set(results["knows"]) - retired
        added[image.reference] = sorted(set(results["adds"]) - BOOTSTRAP)  # passed as an option on first start
        unverified[image] = {name for name in names - known[image] - retired if name.startswith(_X_PACK_PREFIXES)}
        if "xpack.security.enabled" in known[image]:  # the archive includes the realms, so the probe is reliable
            unverified[image] = {
                name for name in unverified[image] if not name.startswith("xpack.security.authc.realms.")
            }
        print(
            f"{image.reference} knows {len(known[image])} settings, and declares {len(unverified[image])}", flush=True
        )
    result = {"adds": added, "knows": group_by_releases(known), "declares": group_by_releases(unverified)}
    _RESULT.write_text(json.dumps(result, indent=1) + "\n")


if __name__ == "__main__":
    main()
