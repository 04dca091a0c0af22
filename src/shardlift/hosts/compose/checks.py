"""Read-only checks for data loss and other problems that recreating a project's containers would cause."""

import json
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace

from shardlift.hosts.compose.container import Container, is_within_directory
from shardlift.hosts.compose.container_files import check_node_files, list_changed_files
from shardlift.hosts.compose.dashboards_checks import check_dashboards_files, check_dashboards_user
from shardlift.hosts.compose.definitions import list_dependencies
from shardlift.hosts.compose.discovery import list_label_files, probe_node
from shardlift.hosts.compose.drift import check_drift
from shardlift.hosts.compose.file_edit import File
from shardlift.hosts.compose.findings import make_blocker, make_warning
from shardlift.hosts.compose.image_edits import split_image
from shardlift.hosts.compose.other_projects import check_other_projects
from shardlift.hosts.compose.project import Sources, find_defining_file
from shardlift.hosts.compose.repositories import find_repository_directories, name_copy
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.sidecars import check_sidecars
from shardlift.hosts.compose.state import Upgrade
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model import Finding, Version
from shardlift.model.access import ComposeNode
from shardlift.model.containers import advise_mount

_UPDATERS = ("watchtower", "ouroboros", "whats-up-docker", "getwud/wud")
_ADOPT_AGAIN = "adopt the project again"


def check_memory_mounts(node: ComposeNode, container: Container) -> Iterator[Finding]:
    """Yield a finding for each data path on a tmpfs. This is the only data that a plain restart loses."""
    for path in node.data_paths:
        if (mount := container.find_mount(path)) is not None and mount.kind == "tmpfs":
            yield make_blocker(
                node.service,
                "the node's data is in memory, and stopping the container deletes it",
                f"{mount.target} is a tmpfs",
                "take a snapshot, mount a volume at the data path, and restore the snapshot",
            )


async def check_node(services: Services, sources: Sources, node: ComposeNode, version: str) -> AsyncIterator[Finding]:
    """Yield findings that make it unsafe to recreate the node's container. `version` is its running version."""
    service = node.service
    docker = services.docker
    containers = await docker.list_services(service)
    running = [candidate for candidate in containers if candidate.status == "running" and candidate.is_active]
    if not containers:
        yield make_blocker(
            service, "the service has no container", "Docker lists none", advise("run `docker compose up -d`")
        )
        return
    if len(running) > 1:
        yield make_blocker(
            service,
            "the service has several replicas",
            format_names([candidate.name for candidate in running]),
            "scale it to 1",
        )
    container = (running or containers)[0]
    changed = set() if container.is_placeholder else await list_changed_files(services, sources, container)
    lost = await check_node_files(services, node, container, changed)
    repositories = find_repository_directories(changed)
    for finding in (*check_memory_mounts(node, container), *_check_mounts(node, container, lost, repositories)):
        yield finding
    if container.is_placeholder:
        return
    if list_label_files(container) != (docker.project.files, docker.project.env_files):
        evidence = f"it uses {format_names([*sum(list_label_files(container), ())])}"
        yield make_blocker(
            service, "the container was created from different files than at adoption", evidence, _ADOPT_AGAIN
        )
    elif running and await probe_node(docker, container) not in (node, _copy_with_root_group(node)):
        evidence = f"the data was in {format_names(node.data_paths)}, and the port was {node.port}"
        yield make_blocker(
            service, "the node's paths, port or user have changed since adoption", evidence, _ADOPT_AGAIN
        )
    elif drift := await check_node_drift(services, sources, node, container, version):
        has_own_files = lost or repositories or not all(map(container.find_mount, node.data_paths))
        yield _prepend_save_files_advice(drift) if has_own_files else drift
    async for finding in check_sidecars(services, sources, container):
        yield finding


async def check_dashboards(
    services: Services, sources: Sources, service: str, target: Version | None
) -> AsyncIterator[Finding]:
    """Yield findings that make it unsafe to recreate a Kibana or Dashboards container.

    `target` is the version to upgrade to. Pass None to skip the version-specific check if it has already run.
    """
    if (container := await services.find_container(service)) is None:
        return
    if lost := await check_dashboards_files(services, sources, container):
        yield lost
    if target is not None and (user := await check_dashboards_user(services, container, target)):
        yield user
    if not container.is_active:
        return
    if drift := await check_drift(services, sources, container):
        yield _prepend_save_files_advice(drift) if lost else drift
    async for finding in check_sidecars(services, sources, container):
        yield finding


def _prepend_save_files_advice(drift: Finding) -> Finding:
    """Return the drift finding with a remedy that tells the user to save the container's files first.

    Fixing the drift recreates the container, which deletes any files that exist only inside it.
    """
    return replace(drift, remedy="first save the files that exist only in the container. After that: " + drift.remedy)


def _copy_with_root_group(node: ComposeNode) -> ComposeNode:
    """Return a copy of the node, with the container user's primary group set to 0.

    The engine runs with this group after an upgrade to Elasticsearch 7.10 or later.
    """
    return replace(node, user=f"{node.user.partition(':')[0]}:0")


def _check_mounts(
    node: ComposeNode, container: Container, lost: Finding | None, repositories: Sequence[str]
) -> Iterator[Finding]:
    """Yield findings for unmounted data and repositories, and for mounts that contain the old version's programs.

    `lost` is the finding for other files that exist only in the container. One remedy saves everything, because its
    last step recreates the container and would delete the rest.
    """
    paths = [path for path in node.data_paths if container.find_mount(path) is None]
    outside = [root for root in repositories if not any(is_within_directory(root, path) for path in paths)]
    copies = [(path, f"./{node.service}-data{node.data_paths.index(path) or ''}") for path in paths]
    copies += [(root, name_copy(node.service, position)) for position, root in enumerate(outside)]
    if copies:
        subject = "the node's data" if paths else "a snapshot repository"
        evidence = f"{', '.join(path for path, _ in copies)} is on neither a volume nor a bind mount"
        if lost is not None:
            lost = replace(lost, remedy=f"install any plugins in a Dockerfile, and follow the remedy for {subject}")
            if container.find_mount(node.config) is None:
                copies.append((node.config, f"./{node.service}-config"))
        yield make_blocker(
            node.service,
            f"{subject} is inside {'its' if paths else 'the'} container, and recreating the container deletes it",
            evidence,
            advise_mount(container.name, *copies[0], node.user, also=copies[1:]),
        )
    if lost is not None:
        yield lost
    for mount in container.mounts:
        if any(
            is_within_directory(mount.target, f"{node.home}/{directory}") for directory in ("plugins", "modules", "lib")
        ) or is_within_directory(node.home, mount.target):
            yield make_blocker(
                node.service,
                "a mount would carry programs of the old version into the new one",
                f"{mount.target} is mounted from {mount.source}",
                "install plugins in a Dockerfile with a version argument, and mount only data and configuration",
            )


async def check_node_drift(
    services: Services, sources: Sources, node: ComposeNode, container: Container, version: str
) -> Finding | None:
    """Check whether a node's container differs from its definition in the Compose files.

    An image tag that now refers to a different image gets its own remedy, because the usual one, `docker compose up
    -d`, would upgrade the node.
    """
    docker = services.docker
    service = container.service
    if await docker.find_image(container.image) not in {container.image_id, None}:
        pulled = await services.images.read_version(container.image, node.home) or "an unknown version"
        return make_blocker(
            service,
            "the service's tag now refers to a different image than the running one",
            f"the container runs {version}, and {container.image} now contains {pulled}",
            advise("set its image to {}:{}, and run `docker compose up -d`", split_image(container.image)[0], version),
        )
    return await check_drift(services, sources, container)


async def check_files_editable(services: Services, sources: Sources, upgrade: Upgrade) -> AsyncIterator[Finding]:
    edits = [*(edit for plan in upgrade.plans.values() for edit in plan.edits), *upgrade.final.edits]
    files = {edit.file for edit in edits} | {
        File(find_defining_file(sources.files, service).name) for service in upgrade.nodes
    }
    images = [plan.old_image for plan in upgrade.nodes.values()]
    async for finding in check_other_projects(
        services.docker, [other_file.path for other_file in files if not other_file.volume], images
    ):
        yield finding
    for file in sorted(files, key=str):
        if not await services.project.is_writable(file):
            yield make_blocker(
                "",
                "a file that the upgrade must edit is not writable",
                str(file),
                "make it writable for Shardlift's user. As root, Shardlift edits a file as the owner of its directory",
            )


async def check_side_effects(services: Services, sources: Sources, upgrade: Upgrade) -> AsyncIterator[Finding]:
    """Yield warnings about other services and tools that affect the upgrade or are affected by it."""
    docker = services.docker
    in_git = 'cd "$1" && until test -e .git; do test "$PWD" != / && cd .. || exit; done'
    if not (await docker.run_unchecked(("sh", "-c", in_git, "sh", docker.project.directory))).code:
        remedy = "commit the change afterwards, and do not deploy or check out during the task"
        yield make_warning("", "the upgrade edits files in a Git work tree", docker.project.directory, remedy)
    images = (await docker.run("docker", "ps", "--format", "{{.Image}}", action="list containers")).decode().split()
    if updaters := sorted({image for image in images if any(name in image for name in _UPDATERS)}):
        yield make_warning(
            "", "an automatic updater could recreate the nodes", format_names(updaters), "stop it during the upgrade"
        )
    if clients := _list_clients(sources, list(upgrade.plans), list(upgrade.nodes)):
        reason = "other services use the engine, and may require a specific version"
        yield make_warning(
            "",
            reason,
            format_names(clients),
            "check that they support the new version; Shardlift does not upgrade them",
        )
    for service, (cause, remedy) in upgrade.skipped.items():
        yield make_warning(service, "this service will not be upgraded, and may stop working", cause, remedy)
    if upgrade.dashboards:
        reason = "Kibana or Dashboards is upgraded after the nodes, and is unavailable until then"
        remedy = "notify its users. It also stays down while a canary of a new major version is waiting for approval"
        yield make_warning("", reason, format_names(sorted(upgrade.dashboards)), remedy)
    if upgrade.final.obstacle:
        yield make_warning(
            "", "the upgraded services will keep exact tags", upgrade.final.obstacle, upgrade.final.remedy
        )
    if upgrade.final.affected:
        reason = "your next `up -d` will recreate other services that use the version variable"
        yield make_warning(
            "", reason, format_names(upgrade.final.affected), _format_compose_up_advice(sources, upgrade)
        )


def _format_compose_up_advice(sources: Sources, upgrade: Upgrade) -> str:
    """Return advice on running `docker compose up` safely after the upgrade.

    When Compose 2 recreates a service, it also restarts all dependent services at the same time.
    """
    effect = "Setup jobs get the new version; other services keep their images"
    dependencies = sorted(list_dependencies(sources.model, upgrade.plans) & {*upgrade.final.affected})
    if not dependencies:
        return f"run it when convenient. {effect}"
    up = " && ".join(command("docker compose up -d --no-deps {}", service) for service in dependencies)
    return advise("after the upgrade, first run `{}`, or Compose may also restart the nodes. {}", up, effect)


def _list_clients(sources: Sources, upgraded: Sequence[str], nodes: Sequence[str]) -> list[str]:
    clients = []
    for name, resolved in sources.services.items():
        text = json.dumps([resolved.get(key) for key in ("environment", "depends_on", "network_mode")])
        words = set(re.findall(r"[\w.-]+", text))
        if name not in upgraded and words & {*nodes} and "discovery.seed_hosts" not in words:
            clients.append(name)
    return clients
