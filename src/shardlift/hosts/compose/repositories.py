"""The snapshot repositories in a node's container."""

import posixpath
from collections.abc import Iterable, Sequence
from dataclasses import replace

from shardlift.hosts.agent.node import AgentResponse, assemble_script
from shardlift.hosts.agent.places import parse_places
from shardlift.hosts.compose.container import Container, is_within_directory
from shardlift.hosts.compose.services import Services
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model.access import ComposeNode
from shardlift.model.containers import advise_mount
from shardlift.model.repository_storage import Place, Volatility

_DESCRIBE = """
as_engine() { "$@"; }
describe_places "$@"
"""


def find_repository_directories(files: Iterable[str]) -> list[str]:
    """Return the directories of the repositories that have a snapshot among these files, registered or not."""
    snapshots = (file for file in files if posixpath.basename(file).startswith("snap-") and file.endswith(".dat"))
    directories = {posixpath.dirname(file) for file in snapshots}
    roots: list[str] = []
    for directory in sorted(directories):  # each shard has such files too, and a rotation nests repositories
        if not any(is_within_directory(directory, root) for root in roots):
            roots.append(directory)
    return roots


def name_copy(service: str, position: int = 0) -> str:
    """Return the directory in the project to which a repository should be copied."""
    return f"./{service}-snapshots{position or ''}"


async def inspect_container_directories(
    services: Services, node: ComposeNode, paths: Sequence[str]
) -> dict[str, Place]:
    """Describe directories in the node's container. The result is empty unless the engine runs there."""
    container = await services.find_container(node.service)
    if container is None or container.status != "running" or container.is_placeholder:
        return {}
    script = assemble_script("places").decode() + _DESCRIBE
    argv = ("docker", "exec", container.id, "sh", "-c", script, "sh")
    output = b""
    for kind, directories in (("directory", paths), ("data", node.data_paths)):
        output += await services.docker.run(*argv, kind, *directories, action=f"examine the disks of {node.service}")
    places = parse_places(AgentResponse(output))
    return {path: _add_mount_facts(place, container, node) for path, place in places.items()}


def _add_mount_facts(place: Place, container: Container, node: ComposeNode) -> Place:
    mount = container.find_mount(place.real_path) or container.find_mount(place.path)
    copy = name_copy(node.service)
    if mount is None:
        remedy = advise_mount(container.name, place.path, copy, node.user)
        return replace(place, volatility=Volatility.CONTAINER, remedy=remedy)
    if place.volatility is None:
        return place
    # `docker cp` cannot read a tmpfs, a stop would empty it, and the image may have no tar.
    root = command('"/proc/$(docker inspect -f {} {})/root"', "{{.State.Pid}}", container.name)
    source = root + command("{}", f"{place.real_path}/.")
    steps = (
        command("mkdir {} && sudo cp -a ", copy) + source + command(" {} && sudo chown -R {} {}", copy, node.user, copy)
    )
    remedy = advise(
        "while no snapshot is running, run `{}`, mount `{}` in place of any tmpfs there, and recreate the container",
        steps,
        command("{}", f"{copy}:{place.path}"),
    )
    return replace(place, volatility=Volatility.PROCESS if mount.kind == "tmpfs" else place.volatility, remedy=remedy)
