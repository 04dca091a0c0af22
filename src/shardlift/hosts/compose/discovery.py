"""Discovery of a Compose project and its nodes from the running containers."""

import asyncio
import re
import ssl
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from shardlift.errors import DriverError, UsageError
from shardlift.hosts.compose.container import LABEL, Container
from shardlift.hosts.compose.docker import Docker, build_command_error, summarize_error
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.ssh.commands import SshHost
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model.access import ComposeNode, ComposeProject
from shardlift.processes.streams import write_if_open
from shardlift.timing.deadlines import active_timeout

_TIMEOUT_S = 60.0
_HTTP_PORTS = range(9200, 9300)
_OTHER_PRODUCTS = ("wazuh", "datanode", "graylog")  # they bundle an engine, and have versions of their own
_URL_REMEDY = "adopt the cluster by its URL without --compose, and upgrade it with --by-hand or --host-command"
SEPARATE_PROJECTS_REMEDY = (
    "check that the other project's data is on volumes or bind mounts, then recreate its containers from a copy of "
    "the files in another directory. To keep that data, keep the project name, and give each bind mount its current "
    "absolute path"
)
_GONE = re.compile(r"(?i)is not running|is restarting|no such container")
_PATH_OPTION = re.compile(r"-D(?:es|opensearch)\.path\.(home|conf)=(\S+)")
# A container can share its process namespace. Only its own processes have its root mount.
_LIST_PROCESSES = """read -r own </proc/self/mountinfo || exit
for process in /proc/[0-9]*; do
    read -r mount <"$process/mountinfo" && test "$mount" = "$own" && cat "$process/cmdline"
done 2>/dev/null
exit 0"""
# The engine's open lock files identify its data paths. In a container, only the engine's user can list them.
_FIND_LOCKS = """users=$(id -u):$(id -g)
test "$(id -u)" != 0 || users=$(stat -c %u:%g /proc/[0-9]* 2>/dev/null | sort -u)
for user in $users; do
    test "$(id -u)" = 0 && set -- chroot --userspec="$user" / || set --
    "$@" sh -c 'ls -l /proc/[0-9]*/fd' 2>/dev/null | sed -n "s,^.* -> \\(/.*\\)/node\\.lock\\$,$user \\1,p"
done"""


async def discover_project(host: SshHost, requested: ComposeProject, diagnose: str) -> ComposeProject:
    """Return the project in the requested directory, with its nodes keyed by service.

    Raises UsageError or DriverError on failure. If a node is down, the error advises the user to run the command given
    in `diagnose`.
    """
    docker, containers = await list_project_containers(host, requested)
    if not containers:
        raise UsageError(
            f"no Compose project in {requested.directory} is running on {host.name}",
            field="--compose",
            value=requested.directory,
            remedy=advise("specify the directory that `docker compose ls` shows, or start the project. ")
            + "Swarm stacks and containers from `docker run` are not supported",
        )
    running = [container for container in containers if container.status == "running"]
    try:
        probed = zip(
            running, await map_concurrently(running, lambda container: probe_node(docker, container)), strict=True
        )
    except DriverError as error:  # a container in a restart loop can exit at any moment
        error.remedy = advise("{}. If the node keeps restarting, run `{}`", error.remedy or "try again", diagnose)
        raise
    nodes = [(container, node) for container, node in probed if node is not None]
    if not nodes:
        raise _make_usage_error(
            requested.directory,
            f"no service in {requested.directory} is running an Elasticsearch or OpenSearch node",
            advise("run `{}` to see how to start the node safely", diagnose),
        )
    _require_supported_project([container for container, _ in nodes], [node for _, node in nodes], requested.directory)
    return replace(
        read_project_labels(docker.project, nodes[0][0]),
        nodes={node.service: node for _, node in sorted(nodes, key=lambda pair: pair[1].service)},
    )


async def list_project_containers(host: SshHost, requested: ComposeProject) -> tuple[Docker, list[Container]]:
    """Return a Docker client, and the containers that Compose has created from the requested directory."""
    docker, directory = await _open_docker(host, requested)
    everything = await docker.list_containers(f"label={LABEL}oneoff=False")
    return docker, [container for container in everything if await _is_in_project(docker, container, directory)]


def read_project_labels(project: ComposeProject, container: Container) -> ComposeProject:
    """Return the project with the name, directory and files from which the container was created."""
    files, env_files = list_label_files(container)
    directory = container.get_label("project.working_dir")
    return replace(project, directory=directory, name=container.get_label("project"), files=files, env_files=env_files)


def list_label_files(container: Container) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the Compose files and the `--env-file` options with which the container was created."""
    files, env_files = (container.get_label(f"project.{name}") for name in ("config_files", "environment_file"))
    return tuple(filter(None, files.split(","))), tuple(filter(None, env_files.split(",")))


async def probe_node(docker: Docker, container: Container) -> ComposeNode | None:
    """Return the node that runs in a container, or None if it has no engine process.

    The image alone does not identify a node, because a setup service can use the same image.
    """
    paths = dict(_PATH_OPTION.findall(await _list_processes(docker, container)))
    if "home" not in paths:
        return None
    argv = ("docker", "exec", container.id, "sh", "-c", _FIND_LOCKS)
    output = (await docker.run(*argv, action=f"inspect the service {container.service}")).decode(errors="replace")
    locks = re.findall(r"(?m)^(\d+:\d+) (/.*?)(?:/nodes/\d+)?$", output)
    configured = container.environment.get("http.port", "")
    listening = await docker.list_ports(container)
    ports = [port for port in listening if (str(port) == configured if configured.isdecimal() else port in _HTTP_PORTS)]
    if not locks or not ports:
        raise DriverError(
            f"the node in the service {container.service} is not listening on an HTTP port yet",
            remedy="wait until it has started. For a port outside 9200 to 9299, set http.port in its environment",
        )
    config = paths.get("conf", f"{paths['home']}/config")
    data_paths = tuple(sorted({path for _, path in locks}))
    return ComposeNode(container.service, ports[0], paths["home"], config, data_paths, locks[0][0])


async def _list_processes(docker: Docker, container: Container) -> str:
    """Return the command lines of a container's processes.

    `docker top` is tried first because it starts no process in the container. It fails on rootless Docker without a
    delegated cgroup, so the fallback is a shell script.

    The result is empty if the container has stopped or has no shell. Every supported node has a shell.
    """
    result = await docker.run_unchecked(("docker", "top", container.id, "-o", "pid,args", "ww"))
    if result.code:
        result = await docker.run_unchecked(("docker", "exec", container.id, "sh", "-c", _LIST_PROCESSES))
    output = result.stdout.decode(errors="replace").replace("\0", " ")
    if not result.code:
        return output
    if _GONE.search(result.stderr) or "executable file not found" in output + result.stderr:
        return ""
    raise build_command_error(f"cannot list the processes of {container.service}", result)


async def detect_scheme(docker: Docker, service: str, port: int) -> str:
    """Return "https" if the port uses TLS, otherwise "http". Sends no credentials. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    reader, writer = await asyncio.open_connection(sock=await docker.connect(service, port))
    outgoing = ssl.MemoryBIO()
    try:
        try:
            context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
        except ssl.SSLWantReadError:
            write_if_open(writer, outgoing.read() + b"\r\n\r\n")  # the empty line makes an HTTP server respond
        async with active_timeout(_TIMEOUT_S):
            return "https" if await reader.read(1) in {b"\x15", b"\x16"} else "http"  # a TLS alert or handshake
    except ConnectionResetError:
        return "http"
    finally:
        writer.close()


async def _open_docker(host: SshHost, requested: ComposeProject) -> tuple[Docker, str]:
    """Return a Docker client, which uses sudo if necessary, and the real path of the project directory."""
    info = ("docker", "info", "--format", "{{.ID}}")
    direct = await host.run(info, timeout_s=_TIMEOUT_S)
    project = replace(requested, sudo="permission denied" in (direct.stderr + direct.stdout.decode()).lower())
    docker = Docker(host, project, retry_s=0)
    # Podman identifies itself in this way both as the server and as the `docker` command.
    if b"Podman Engine" in (await docker.run_unchecked(("docker", "version"))).stdout:
        raise UsageError(
            f"the container engine on {host.name} is Podman, which is not supported: it has no stable engine ID, so "
            "Shardlift cannot verify that its commands reach the adopted project",
            field="--compose",
            value=requested.directory,
            remedy=_URL_REMEDY,
        )
    docker_id = (await docker.run(*info, action="access Docker")).decode().strip()
    options = await docker.run_unchecked(("docker", "compose", "--help"))
    if b"--dry-run" not in options.stdout:
        raise UsageError(
            f"`docker compose` on {host.name} is missing or too old: it has no --dry-run option",
            field="--compose",
            value=requested.directory,
            remedy=advise("install the Compose plugin 2.18 or later, and run `docker compose up -d` once with it"),
        )
    real = await docker.run_unchecked(("readlink", "-e", "--", requested.directory))
    if real.code:
        cause = summarize_error(real) if real.stderr else "no such directory"
        raise UsageError(
            f"{requested.directory} on {host.name}: {cause}",
            field="--compose",
            value=requested.directory,
            remedy="specify the directory that contains the Compose file",
        )
    return Docker(host, replace(project, docker_id=docker_id), retry_s=0), real.stdout.decode().removesuffix("\n")


async def _is_in_project(docker: Docker, container: Container, requested: str) -> bool:
    """Return whether the requested path is the container's project directory, or one of its Compose files."""
    paths = (container.get_label("project.working_dir"), *list_label_files(container)[0])
    if requested in paths:
        return True
    return requested in (await docker.run_unchecked(("readlink", "-e", "--", *paths))).stdout.decode().splitlines()


def _require_supported_project(containers: Sequence[Container], nodes: Sequence[ComposeNode], directory: str) -> None:
    require_single_project(containers, directory)
    if any(container.get_label("version").startswith("1.") for container in containers):
        raise _make_usage_error(
            directory, "these containers were created by Compose 1", advise("recreate them with `docker compose up -d`")
        )
    if bundled := [node.service for node in nodes if any(name in node.home for name in _OTHER_PRODUCTS)]:
        raise _make_usage_error(
            directory,
            f"the engine in {format_names(bundled)} is part of Wazuh or Graylog, which upgrade it themselves",
            _URL_REMEDY,
        )
    if len({list_label_files(container) for container in containers}) > 1:
        raise _make_usage_error(
            directory,
            "the nodes were created from different Compose files",
            advise("run `docker compose up -d --force-recreate` once with all the files"),
        )


def require_single_project(containers: Sequence[Container], directory: str) -> None:
    """Raise UsageError unless the nodes' containers belong to one project, and each has its own service."""
    if len(names := sorted({container.get_label("project") for container in containers})) > 1:
        raise _make_usage_error(
            directory,
            f"several projects run from {directory}: {format_names(names)}. "
            "They share the files that Shardlift edits, so "
            "upgrading one would also change the others at their next start",
            SEPARATE_PROJECTS_REMEDY,
        )
    if replicated := [
        name for name, count in Counter(container.service for container in containers).items() if count > 1
    ]:
        raise _make_usage_error(
            directory,
            f"the service {format_names(replicated)} has several replicas, which Compose cannot upgrade one at a time",
            "define one service for each node",
        )


def _make_usage_error(directory: str, reason: str, remedy: str) -> UsageError:
    return UsageError(reason, field="--compose", value=directory, remedy=remedy)
