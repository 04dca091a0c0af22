"""Detection of files that exist only in a container and would be lost if it were recreated."""

import posixpath
import re
from collections.abc import Collection, Mapping, Sequence

from shardlift.hosts.compose.container import Container, is_within_directory
from shardlift.hosts.compose.demo_security import select_demo_files
from shardlift.hosts.compose.findings import make_blocker, make_warning
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.services import Services
from shardlift.messages.formatting import format_names
from shardlift.model import Finding
from shardlift.model.access import ComposeNode
from shardlift.model.containers import advise_mount

_LIST_KEYSTORE = 'test ! -e "$2" || "$1" list'
_LIST_ABSENT = 'cd "$1" && shift && for file; do test -e "$file" || printf "%s\\n" "$file"; done'


async def check_node_files(
    services: Services, node: ComposeNode, container: Container, changed: Collection[str]
) -> Finding | None:
    """Return a finding for certificates, word lists, plugins and keystore entries that a new container would lack."""
    plugins = f"{node.home}/plugins"
    lost = {path for path in changed if path.startswith((f"{node.config}/", f"{plugins}/"))}
    lost -= await select_demo_files(services, node, container, lost)
    if container.environment.get("ES_LOG_STYLE") == "file":  # each start overwrites it
        lost.discard(f"{node.config}/log4j2.properties")
    if (
        f"{plugins}/.elasticsearch-plugins.yml.cache" in lost
    ):  # each start installs what elasticsearch-plugins.yml lists
        lost = {path for path in lost if not is_within_directory(path, plugins)}
    for engine in ("elasticsearch", "opensearch"):
        keystore = f"{node.config}/{engine}.keystore"
        if keystore in lost and not await _has_custom_keystore_entries(services, node, container, engine):
            lost.remove(keystore)
    return report_lost_files(container, lost, plugins, {node.config: "config"}, node.user)


async def find_absent_files(services: Services, node: ComposeNode, paths: Sequence[str]) -> tuple[str, ...] | None:
    """Return the files that the node's container lacks, or None if it is not running."""
    container = await services.find_container(node.service)
    if container is None or container.status != "running":
        return None
    argv = ("docker", "exec", container.id, "sh", "-c", _LIST_ABSENT, "sh")
    output = await services.docker.run(*argv, node.config, *paths, action=f"look for files in {node.service}")
    return tuple(path for path in paths if path in output.decode(errors="replace").splitlines())


async def list_changed_files(services: Services, sources: Sources, container: Container) -> set[str]:
    """Return the paths added or changed in the container, excluding mounts and Compose configs and secrets."""
    action = f"compare {container.service} with its image"
    output = await services.docker.run("docker", "diff", container.id, action=action)
    changes = re.findall(r"(?m)^([ACD]) (.*)$", output.decode(errors="replace"))
    parents = {posixpath.dirname(path) for _, path in changes}
    resolved = sources.services.get(container.service, {})
    injected = {entry.get("target") for kind in ("configs", "secrets") for entry in resolved.get(kind, ())}
    return {path for kind, path in changes if kind != "D" and container.find_mount(path) is None} - parents - injected


def report_lost_files(
    container: Container, lost: Collection[str], plugins: str, directories: Mapping[str, str], user: str
) -> Finding | None:
    """Return a finding for the files that recreating the container would delete, or None.

    Each path in `lost` must be inside the `plugins` directory or a key of `directories`. The values of `directories`
    are suffixes: the remedy suggests copying each directory to `./<service>-<suffix>`.
    """
    if not lost:
        return None
    names = sorted(
        {posixpath.relpath(path, plugins).partition("/")[0] for path in lost if is_within_directory(path, plugins)}
    )
    evidence = [f"the plugin {name}" for name in names]
    copies = []
    for directory, suffix in directories.items():
        if files := sorted(posixpath.relpath(path, directory) for path in lost if is_within_directory(path, directory)):
            evidence += files
            copies.append((directory, f"./{container.service}-{suffix}"))
    remedy = "install the plugins in a Dockerfile with a version argument"
    if copies:
        first = f"{remedy}. Before you apply that, " if names else ""
        remedy = first + advise_mount(container.name, *copies[0], user, also=copies[1:])
    reason = "files that exist only in the container would be lost when it is recreated"
    return (make_warning if container.has_install_command else make_blocker)(
        container.service, reason, format_names(evidence), remedy
    )


async def _has_custom_keystore_entries(
    services: Services, node: ComposeNode, container: Container, engine: str
) -> bool:
    """Return whether the keystore may have entries that a new container would lack."""
    if container.status != "running":
        return False
    # Before 8, Elasticsearch's entrypoint writes the keystore as root, and the engine reads it through group 0.
    user = f"{node.user.partition(':')[0]}:0"
    paths = f"{node.home}/bin/{engine}-keystore", f"{node.config}/{engine}.keystore"
    argv = ("docker", "exec", f"--user={user}", container.id, "sh", "-c", _LIST_KEYSTORE, "sh", *paths)
    result = await services.docker.run_unchecked(argv)
    secrets = _parse_entries(result.stdout) - {"keystore.seed"}
    if container.environment.get("ELASTIC_PASSWORD") or container.environment.get("ELASTIC_PASSWORD_FILE"):
        secrets.discard("bootstrap.password")
        if secrets:  # the entrypoint may have added that password to a keystore shipped in the image
            secrets -= _parse_entries(await services.images.run_script(container.image_id, _LIST_KEYSTORE, *paths))
    return bool(result.code or secrets)


def _parse_entries(output: bytes) -> set[str]:
    return set(re.findall(r"(?m)^[\w.-]+$", output.decode(errors="replace")))
