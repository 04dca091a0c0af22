"""The initial configuration of a local node: image defaults, settings file, environment and arguments."""

import json
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from shardlift.config.state_dir import flush_tree, rename_durably, validate_path_component
from shardlift.hosts.configuration.translation import has_role_list, translate_roles
from shardlift.hosts.local import untrusted_dirs
from shardlift.hosts.local.jvm import VECTOR, Jvm
from shardlift.hosts.local.layout import NodePaths
from shardlift.images.store import UnpackedImage
from shardlift.model import EngineKind, Node, Version
from shardlift.releases.engine_release import EngineRelease

_MANAGERS = frozenset({"master", "cluster_manager"})
PATH_REPO = "path.repo"
ZONE = "node.attr.zone"


def get_settings_filename(engine: EngineKind) -> str:
    return f"{engine}.yml"


def get_image_release(image: UnpackedImage) -> EngineRelease:
    return EngineRelease(image.engine, image.version, secured=(image.path / "modules" / "x-pack-security").is_dir())


def render_defaults(image: UnpackedImage, paths: NodePaths, jvm: Jvm, heap_mib: int) -> Path:
    """Render the image's default configuration for this node, without the settings file, and return its directory.

    The directory is kept so that the next upgrade can detect the operator's changes.
    """
    directory = paths.rendered / validate_path_component(image.id, "image")
    if not directory.is_dir():
        paths.rendered.mkdir(mode=0o700, exist_ok=True)
        fresh = make_staging_copy(image.path / "config", paths)
        (fresh / get_settings_filename(image.engine)).unlink(missing_ok=True)
        options = fresh / "jvm.options"
        options.write_text(_render_jvm_options(options.read_text("utf-8"), paths, jvm, heap_mib), "utf-8")
        for path in (fresh, *fresh.rglob("*")):
            path.chmod(0o750 if path.is_dir() else 0o640)
        flush_tree(fresh)
        rename_durably(fresh, directory)
    return directory


def make_staging_copy(directory: Path, paths: NodePaths) -> Path:
    """Copy a directory to a temporary path from which it can be renamed into place. Removes any stale copy first."""
    untrusted_dirs.remove_tree(paths.root / "config.tmp", ignore_errors=True)
    return shutil.copytree(directory, paths.root / "config.tmp")


def _render_jvm_options(text: str, paths: NodePaths, jvm: Jvm, heap_mib: int) -> str:
    """Set the heap size and make paths absolute. Relative paths would point into the read-only engine directory."""
    lines = []
    for line in text.splitlines():
        if re.match(r"\s*-Xm[sx]", line) or (VECTOR in line and not line.startswith("#") and not jvm.has_vector_module):
            continue
        if line.startswith("#"):
            lines.append(line)
            continue
        changed = re.sub(r"(=|:)logs/", rf"\g<1>{paths.logs}/", line)
        changed = re.sub(r"HeapDumpPath=data$", f"HeapDumpPath={paths.logs}", changed)
        lines.append(re.sub(r"-javaagent:(?!/)", f"-javaagent:{paths.engine}/", changed))
    return "\n".join([*lines, "", f"-Xms{heap_mib}m", f"-Xmx{heap_mib}m", ""])


def render_yml(
    image: UnpackedImage, node: Node, seeds: Sequence[Node], paths: NodePaths, attributes: Mapping[str, str]
) -> str:
    """Render the node's settings file for the image's version. The initial master nodes are passed at startup."""
    release = get_image_release(image)
    managers = [seed for seed in seeds if not seed.roles or _MANAGERS & set(seed.roles)]
    hosts = [f"{seed.address}:{seed.transport_port}" for seed in managers or seeds]
    modern = release.is_at_least("7.0.0", "1.0.0")
    settings: dict[str, object] = {
        "cluster.name": node.cluster_id,
        "node.name": node.name,
        **{f"node.attr.{name}": value for name, value in attributes.items()},
        ZONE: node.zone,
        "path.data": str(paths.data),
        "path.logs": str(paths.logs),
        PATH_REPO: [str(paths.snapshots)],
        "network.host": node.address,
        "http.port": node.http_port,
        "transport.port" if modern else "transport.tcp.port": node.transport_port,
        "discovery.seed_hosts" if modern else "discovery.zen.ping.unicast.hosts": hosts,
    }
    if not modern:
        settings["discovery.zen.minimum_master_nodes"] = len(managers) // 2 + 1
    if node.roles:
        settings |= _build_role_settings(node.roles, release)
    if release.secured:
        settings["xpack.security.enabled"] = False
    # JSON values are YAML values, so no character of a name or a path can change the meaning.
    return "".join(f"{name}: {json.dumps(value)}\n" for name, value in settings.items())


def _build_role_settings(roles: tuple[str, ...], release: EngineRelease) -> dict[str, object]:
    names = translate_roles(roles, release)
    if has_role_list(release):
        return {"node.roles": list(names)}
    return {f"node.{flag}": flag in names for flag in ("master", "data", "ingest")}


def build_bootstrap_args(engine: EngineKind, version: Version, masters: tuple[str, ...]) -> tuple[str, ...]:
    """Return the command-line arguments that set the initial master nodes.

    The result is empty for Elasticsearch 6.8, which uses a quorum setting instead.
    """
    release = EngineRelease(engine, version)
    if not masters or not release.is_at_least("7.0.0", "1.0.0"):
        return ()
    role = "cluster_manager" if release.is_opensearch and release.is_at_least("0.0.0", "2.0.0") else "master"
    return (f"-Ecluster.initial_{role}_nodes={','.join(masters)}",)


def build_environment(paths: NodePaths, image: UnpackedImage, java: Jvm, options: str) -> dict[str, str]:
    """Return the engine's complete environment; nothing is inherited. `options` are additional JVM options."""
    home = str(java.home)
    env = {
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "LANG": "C.UTF-8",
        "HOME": str(paths.tmp),
        "TMPDIR": str(paths.tmp),
        "SHARDLIFT_NODE": str(paths.root),  # lets the agent identify the node's child processes
        # JVMs that start together can contend for a lock in /tmp/hsperfdata_USER. The loser prints a warning, which the
        # engine's start script then mistakes for JVM options.
        "JDK_JAVA_OPTIONS": "-XX:-UsePerfData",
    }
    if image.engine is EngineKind.OPENSEARCH:
        env |= {"OPENSEARCH_PATH_CONF": str(paths.config), "OPENSEARCH_TMPDIR": str(paths.tmp)}
        env["OPENSEARCH_JAVA_OPTS"] = options
        return env | {"JAVA_HOME" if image.version.major == 1 else "OPENSEARCH_JAVA_HOME": home}
    env |= {"ES_PATH_CONF": str(paths.config), "ES_TMPDIR": str(paths.tmp), "ES_JAVA_OPTS": options}
    has_es_java_home = (image.version.major, image.version.minor) >= (7, 12)
    return env | {"ES_JAVA_HOME" if has_es_java_home else "JAVA_HOME": home}
