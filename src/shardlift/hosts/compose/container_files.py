"""Finds the files that exist only in a container, and that its replacement would not have."""

from __future__ import annotations

import posixpath
import re

from shardlift.hosts.compose.container import Container, is_below
from shardlift.hosts.compose.findings import block, warn
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.services import Services
from shardlift.model import Finding
from shardlift.model.access import ComposeNode
from shardlift.model.containers import advise_mount
from shardlift.text.readable import some

# OpenSearch's entrypoint writes these in each new container, together with the first one.
_DEMO_FILES = re.compile(
    r"config/(esnode\.pem|esnode-key\.pem|kirk\.pem|kirk-key\.pem|root-ca\.pem|opensearch\.yml"
    r"|opensearch-security/internal_users\.yml)|plugins/opensearch-security/.*"
)


async def check_node_files(
    services: Services, sources: Sources, node: ComposeNode, container: Container
) -> Finding | None:
    """Return a finding for certificates, word lists, plugins and keystore entries that no new container would have."""
    output = await services.docker.run("docker", "diff", container.id, action=f"compare {node.service} with its image")
    changed = set(re.findall(r"(?m)^[AC] (.*)$", output.decode(errors="replace")))
    parents = {posixpath.dirname(path) for path in changed}
    resolved = sources.services.get(node.service, {})
    injected = {one.get("target") for kind in ("configs", "secrets") for one in resolved.get(kind, ())}
    has_demo = f"{node.config}/esnode.pem" in changed or f"{node.config}/kirk.pem" in changed
    lost = [
        path
        for path in sorted(changed - parents - injected - {node.config, f"{node.home}/plugins"})
        if (is_below(path, node.config) or is_below(path, f"{node.home}/plugins"))
        and container.find_mount(path) is None
        and not (has_demo and _DEMO_FILES.fullmatch(posixpath.relpath(path, node.home)))
    ]
    for keystore in [path for path in lost if path.endswith(".keystore") and posixpath.dirname(path) == node.config]:
        if not await _list_own_secrets(services, node, container, posixpath.basename(keystore).partition(".")[0]):
            lost.remove(keystore)
    if not lost:
        return None
    plugins = sorted({path.removeprefix(f"{node.home}/plugins/").partition("/")[0] for path in lost} - {""})
    files = [posixpath.relpath(path, node.config) for path in lost if is_below(path, node.config)]
    remedies = ["install the plugins in a Dockerfile with a version argument"] if plugins else []
    remedies += [advise_mount(container.name, node.config, f"./{node.service}-config", node.user)] if files else []
    return (warn if container.installs_at_startup else block)(
        node.service,
        "files that exist only in the container would be lost when it is recreated",
        some([*(f"the plugin {name}" for name in plugins), *files]),
        "; ".join(remedies),
    )


async def _list_own_secrets(services: Services, node: ComposeNode, container: Container, engine: str) -> set[str]:
    """Return the keystore entries that a new container would not create by itself."""
    if container.status != "running":
        return set()
    argv = ("docker", "exec", f"--user={node.user}", container.id, f"{node.home}/bin/{engine}-keystore", "list")
    result = await services.docker.call(argv)
    automatic = {"keystore.seed"}
    if container.environment.keys() & {"ELASTIC_PASSWORD", "ELASTIC_PASSWORD_FILE"}:
        automatic.add("bootstrap.password")
    entries = set(re.findall(r"(?m)^[\w.-]+$", result.stdout.decode(errors="replace")))
    return {"unreadable"} if result.code else entries - automatic
