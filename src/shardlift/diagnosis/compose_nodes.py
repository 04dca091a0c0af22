"""Collection of evidence about the nodes of a Compose project, whose containers need not be running.

The files are read in a temporary container of the node's own image, with its volumes mounted read-only.
"""

import posixpath
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from shardlift.diagnosis.data_paths import add_data_evidence
from shardlift.diagnosis.evidence import NodeEvidence, ServiceState
from shardlift.diagnosis.installations import add_installation_evidence, classify_live_process
from shardlift.diagnosis.progress import parse_traces
from shardlift.engine_logs.failure_cause import ProcessExit, find_cause
from shardlift.errors import DriverError, UsageError
from shardlift.hosts.agent.node import AgentResponse, assemble_script
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.discovery import list_project_containers, read_project_labels, require_single_project
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.helper import ISOLATION_OPTIONS
from shardlift.hosts.compose.last_start import explain_container_exit
from shardlift.hosts.compose.node_containers import find_container_engine, is_node_container
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import list_settings
from shardlift.hosts.configuration.engine_options import split_engine_options
from shardlift.hosts.ssh.commands import SshHost
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind
from shardlift.model.access import ComposeProject

_TIMEOUT_S = 600.0
_LOG_LINES = 1000
_CLEAN_EXIT_CODES = frozenset({0, 130, 143})
_DEFAULT_USER = "1000:0"  # images that start as root switch to this user
_CONFIG_VARIABLES = {EngineKind.ELASTICSEARCH: "ES_PATH_CONF", EngineKind.OPENSEARCH: "OPENSEARCH_PATH_CONF"}


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerEvidence(NodeEvidence):
    """A node in a Compose service. `home` and `config` are paths in its container."""

    container: Container = field(repr=False)
    home: str
    config: str

    @property
    def user_options(self) -> tuple[str, ...]:
        """The options of `docker run` that select the engine's user."""
        user = self.container.user
        is_root = user.partition(":")[0] in {"", "0", "root"}
        groups = (f"--group-add={group}" for group in self.container.groups)
        return f"--user={_DEFAULT_USER if is_root else user}", *groups


async def find_node_containers(host: SshHost, requested: ComposeProject) -> tuple[Docker, list[Container]]:
    """Return a client for the project, and the containers of its nodes. Raises UsageError if there are none."""
    docker, containers = await list_project_containers(host, requested)
    if requested.docker_id not in {"", docker.project.docker_id}:
        raise DriverError(
            f"{host.name}: this is not the Docker engine on which the project was adopted",
            remedy="check DOCKER_HOST and the Docker context of Shardlift's user",
        )
    adopted = {node.service for node in requested.nodes.values()}
    containers = [
        container
        for container in containers
        if requested.name in {"", container.get_label("project")} and find_container_engine(container)
    ]
    containers = [
        container
        for container in containers
        if (container.service in adopted if adopted else is_node_container(container))
    ]
    if not containers:
        raise UsageError(
            f"no container of a project in {requested.directory} on {host.name} has Elasticsearch or OpenSearch "
            "in /usr/share",
            field="--compose",
            value=requested.directory,
            remedy=advise("check the directory; if you removed the containers, run `docker compose create` there"),
        )
    require_single_project(containers, requested.directory)
    project = read_project_labels(docker.project, containers[0])
    return Docker(host, project, retry_s=0), sorted(containers, key=lambda container: container.service)


async def examine_container(services: Services, container: Container) -> ContainerEvidence:
    engine = find_container_engine(container)
    assert engine is not None, "only containers with an engine are examined"
    home = f"/usr/share/{engine}"
    node = ContainerEvidence(
        services.docker.project.host,
        container.service,
        kind="compose",
        aliases=(container.name,),
        restarts=container.restart_count,
        started_at_s=container.started_at_s,
        container=container,
        home=home,
        config=container.environment.get(_CONFIG_VARIABLES[engine]) or f"{home}/config",
    )
    # The state comes from the same moment as the container's details, because a restart loop keeps changing it.
    ports = await services.docker.list_ports(container) if container.status == "running" else []
    log_cause = await explain_container_exit(services, container) if container.status != "created" else ""
    try:
        node = await _read_files(services.docker, node, engine)
    except DriverError as error:
        node = replace(node, gaps=(error.message,))
    if _was_stopped_in_restart_loop(node):
        earlier = await services.read_log(container, _LOG_LINES, f"--until={container.started_at_s:.6f}")
        log_cause = find_cause(earlier)
    state = _classify_container(node, ports, log_cause)
    has_failed = state in {ServiceState.FAILED, ServiceState.RESTARTING}
    return replace(node, state=state, log_cause=log_cause if has_failed else "")


async def read_container_log(services: Services, container: Container) -> Sequence[str]:
    """Return the end of the log since the container's last start."""
    return await services.read_log(container, _LOG_LINES, f"--since={container.started_at_s:.6f}")


def _was_stopped_in_restart_loop(node: ContainerEvidence) -> bool:
    """Return whether a signal ended an automatic restart before the node had started.

    The first recovery step does that. Only the previous attempt has then logged the cause.
    """
    container = node.container
    was_signaled = bool(ProcessExit(container.exit_code).signal_name) and not container.oom_killed
    has_started = any((path.written_at_s or 0) > container.started_at_s for path in node.data_paths)
    return container.status == "exited" and container.restart_count > 0 and was_signaled and not has_started


def _classify_container(node: ContainerEvidence, ports: list[int], log_cause: str) -> ServiceState:
    container = node.container
    if container.is_placeholder:
        return ServiceState.HELD
    if container.status == "running":
        return classify_live_process(node, ports)
    if container.status == "restarting":
        return ServiceState.RESTARTING
    if container.status not in {"created", "exited"}:
        return ServiceState.STOPPING
    # The entrypoint of early OpenSearch images always exits with 0.
    has_failed = container.exit_code not in _CLEAN_EXIT_CODES or "Exception" in log_cause
    return ServiceState.FAILED if has_failed else ServiceState.STOPPED


async def _read_files(docker: Docker, node: ContainerEvidence, engine: EngineKind) -> ContainerEvidence:
    container = node.container
    script = f'{assemble_script("evidence").decode()}\neval "$READ_EVIDENCE"'

    async def read(*arguments: str) -> AgentResponse:
        run = ("docker", "run", "--rm", "--log-driver=none", "--no-healthcheck", "--pid=host", *ISOLATION_OPTIONS)
        options = (f"--volumes-from={container.id}:ro", *node.user_options, "--entrypoint=sh")
        argv = (*run, *options, container.image_id, "-c", script, "evidence", *arguments)
        return AgentResponse(await docker.run(*argv, action=f"read the files of {node.service}", timeout_s=_TIMEOUT_S))

    node = add_installation_evidence(
        node,
        engine,
        await read("installation", node.home, node.config, engine),
        overrides=list_settings(container.environment) | split_engine_options(container.command)[0],
        is_bundled=lambda plugin: container.find_mount(f"{node.home}/plugins/{plugin}") is None,
    )
    in_home = ("sh", "-c", f"cd || exit\n{script}", "evidence", "backups", f"backup-{container.name}")
    backups = parse_traces(AgentResponse((await docker.host.run(in_home, timeout_s=_TIMEOUT_S)).stdout), engine).backups
    node = replace(node, traces=replace(node.traces, backups=backups))
    configured = node.settings.get("path.data", "data").split(",")
    paths = [posixpath.normpath(posixpath.join(node.home, path.strip())) for path in configured]
    for path in paths:
        mount = container.find_mount(path)
        if mount is None or mount.kind == "tmpfs":
            gap = f"{path} is not on a volume. Do not recreate the container, because that deletes its data"
            return replace(node, gaps=(*node.gaps, gap))
    return await add_data_evidence(node, paths, await read("data", *paths), lambda skip: read("indices", skip, *paths))
