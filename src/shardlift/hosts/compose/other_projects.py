"""Detection of other Compose projects that share the edited files. Their next `up -d` would apply the edits."""

from collections.abc import AsyncIterator, Collection

from shardlift.hosts.compose.container import LABEL, Container
from shardlift.hosts.compose.discovery import SEPARATE_PROJECTS_REMEDY, list_label_files
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.findings import make_blocker
from shardlift.messages.formatting import format_names
from shardlift.model import Finding


async def check_other_projects(
    docker: Docker, edited: Collection[str], images: Collection[str]
) -> AsyncIterator[Finding]:
    """Yield a finding for each other project, running or stopped, that uses an edited file.

    `images`: the nodes' current images.
    """
    readers: dict[str, set[str]] = {}
    for container in await docker.list_containers(f"label={LABEL}oneoff=False"):
        if (name := container.get_label("project")) != docker.project.name:
            readers.setdefault(name, set()).update(_list_inputs(container, images))
    if not readers:
        return
    paths = sorted(set(edited).union(*readers.values()))
    output = await docker.run("readlink", "-mz", "--", *paths, action="resolve the paths of the Compose files")
    real = dict(zip(paths, output.split(b"\0"), strict=False))
    for name, inputs in sorted(readers.items()):
        if shared := sorted(path for path in edited if real[path] in {real[input_path] for input_path in inputs}):
            reason = "another project shares files that the upgrade edits, so its next start would also be an upgrade"
            yield make_blocker("", reason, f"the project {name} uses {format_names(shared)}", SEPARATE_PROJECTS_REMEDY)


def _list_inputs(container: Container, images: Collection[str]) -> tuple[str, ...]:
    """Return the files that can determine a container's image.

    Environment files are included only if the container has the same image tag as a node.
    """
    files, env_files = list_label_files(container)
    if "shardlift.sandbox" in container.labels:
        return ()
    if container.image.rpartition(":")[2] not in {image.rpartition(":")[2] for image in images}:
        return files
    return *files, *(env_files or [f"{container.get_label('project.working_dir')}/.env"])
