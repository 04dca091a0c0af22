"""A sandbox that runs a copy of a node without network access, for rehearsals and comparisons.

A supervisor container owns the network and PID namespaces. If the supervisor stops receiving calls from Shardlift, it
kills the node copy and deletes its data. The copy gets new volumes for data and configuration; all other mounts are
read-only.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from shardlift.engine_logs.failure_cause import ProcessExit, explain_exit
from shardlift.errors import DriverError
from shardlift.hosts.agent.archives import build_tar_archive
from shardlift.hosts.agent.node import AgentResponse, require_success
from shardlift.hosts.compose.container import Container, is_within_directory
from shardlift.hosts.compose.helper import build_agent_command
from shardlift.hosts.compose.project import Model
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import Variables, decode_setting
from shardlift.model.access import ComposeNode
from shardlift.timing.deadlines import Deadline

_LABEL = "shardlift.sandbox"
_INHERITED = (
    "entrypoint", "command", "user", "group_add", "working_dir", "ulimits", "cap_add", "cap_drop", "platform", "tmpfs",
)  # fmt: skip
_SMALL_JVM = "-Xms{0}m -Xmx{0}m -XX:-AlwaysPreTouch -XX:TieredStopAtLevel=1 -XX:-HeapDumpOnOutOfMemoryError"
_REMOVE = """ids=$(docker ps --all --quiet "$0") && { test -z "$ids" || docker rm --force --volumes $ids; } &&
ids=$(docker volume ls --quiet "$0") && { test -z "$ids" || docker volume rm $ids; }"""
_OUT_OF_MEMORY = re.compile(r"java\.lang\.OutOfMemoryError")


@dataclass(frozen=True, slots=True)
class LaunchSpec:
    """The parameters for starting a sandboxed copy of a node.

    `model` is the Compose project as resolved from the edited files. `environment` contains sandbox-specific variables
    and settings; a value of None unsets the variable. `files` contains replacement configuration files.
    """

    model: Model = field(repr=False)
    image: str
    port: int
    heap_mib: int
    timeout_s: float
    environment: Variables = field(repr=False)
    files: Mapping[str, bytes] = field(repr=False)
    logs_path: str = ""


class InconclusiveStartError(DriverError):
    """The sandboxed node timed out or ran out of memory, so the result is inconclusive."""


class NodeCopy:
    """A project's sandbox. There is at most one, because using it requires the cluster lease."""

    def __init__(self, services: Services, node: ComposeNode) -> None:
        self._services, self._docker, self._node = services, services.docker, node
        self._name = f"shardlift-sandbox-{self._docker.project.name}"
        self._filter = f"label={_LABEL}={self._docker.project.name}"

    async def create(self, container: Container, *, idle_s: int, free_mib: int) -> None:
        """Start the supervisor, with empty volumes. An earlier sandbox is removed."""
        await self.remove()
        await self._services.pull_helper_image()
        label = self._filter.removeprefix("label=")
        names = self._list_volumes()
        mounts = [
            f"--mount=type=volume,source={self._name}-{volume},target=/sandbox/{volume},volume-label={label}"
            for volume in names
        ]
        options = self._services.make_helper(self._node, container).build_options()
        await self._docker.run(
            "docker", "run", "--detach", f"--name={self._name}", f"--label={label}", "--network=none",
            "--hostname=sandbox", "--add-host=sandbox:127.0.0.1", "--security-opt=label=disable",
            f"--volumes-from={container.id}:ro", *mounts, *options, self._services.helper_image,
            *build_agent_command("supervise", "-", str(idle_s), str(free_mib)), action="create the sandbox",
        )  # fmt: skip
        chown = ("chown", self._node.user, *(f"/sandbox/{volume}" for volume in names))
        await self._docker.run("docker", "exec", "--user=0", self._name, *chown, action="create the sandbox")

    async def run_in_supervisor(
        self, verb: str, *arguments: str, rollback_key: str = "-", stdin: bytes = b"", timeout_s: float = 900
    ) -> bytes:
        """Run a subcommand of `shell/container.sh` in the supervisor container."""
        argv = ("docker", "exec", "--interactive", self._name, *build_agent_command(verb, rollback_key, *arguments))
        result = await self._docker.run_unchecked(argv, stdin=stdin, timeout_s=timeout_s)
        if re.search(r"(?i)no such container|is not running", result.stderr):
            raise DriverError(
                "the sandbox is gone: its disk ran short, it timed out, or Docker was restarted", remedy="try again"
            )
        return require_success(self._docker.host.name, result)

    async def populate_volumes(self, *, metadata: bool, rollback_key: str = "-", below: str = "") -> AgentResponse:
        return AgentResponse(
            await self.run_in_supervisor("fill", "yes" if metadata else "no", below, rollback_key=rollback_key)
        )

    async def start(self, container: Container, launch: LaunchSpec) -> str | None:
        """Start the sandboxed node and wait for its HTTP port. Return the cause if it exits, otherwise None.

        Any previous instance is killed first.
        """
        docker = self._docker
        name = f"{self._name}-node"
        await docker.run_unchecked(("docker", "rm", "--force", "--volumes", name))
        model = self._build_model(launch.model, container, launch, name)
        await docker.run_with_model(self._name, model, "up", "--no-start", action="create the copy of the node")
        if launch.files:
            copy = ("docker", "cp", "-", f"{name}:{self._node.config}")
            # Docker gives the files to root, and OpenSearch's entrypoint may append to them.
            await docker.run(
                *copy, action="configure the copy of the node", stdin=build_tar_archive(launch.files, 0o666)
            )
        # Unlike `docker start`, Compose copies inline configs and secrets into the container.
        await docker.run_with_model(
            self._name, model, "up", "--detach", "--no-recreate", action="start the copy of the node"
        )
        deadline = Deadline(launch.timeout_s)
        while not AgentResponse(await self.run_in_supervisor("listens", str(launch.port))).get_value("result"):
            (started,) = await docker.list_containers(f"name=^{name}$")
            if started.status != "running":
                log = await self._services.read_log(started, 200)
                if started.exit_code == 137 or any(map(_OUT_OF_MEMORY.search, log)):  # noqa: PLR2004  (SIGKILL)
                    raise InconclusiveStartError(f"the copy ran out of memory, with a heap of {launch.heap_mib} MiB")
                return explain_exit(ProcessExit(started.exit_code), log)
            if deadline.has_expired():
                raise InconclusiveStartError(f"the copy of the node did not start within {launch.timeout_s:.0f} s")
        return None

    async def remove(self) -> None:
        await self._docker.run("sh", "-c", _REMOVE, f"--filter={self._filter}", action="remove the sandbox")

    def _list_volumes(self) -> dict[str, str]:
        """Map each sandbox volume name to the node path that it replaces."""
        data = {f"data{number}": path for number, path in enumerate(self._node.data_paths, 1)}
        return {"config": self._node.config, **data}

    def _build_model(
        self, model: Mapping[str, Any], container: Container, launch: LaunchSpec, name: str
    ) -> dict[str, Any]:
        node = self._node
        resolved = model["services"][self._node.service]
        volume_paths = {
            key: path for key, path in self._list_volumes().items() if key != "config" or container.find_mount(path)
        }
        volumes: dict[str, Any] = {key: {"external": True, "name": f"{self._name}-{key}"} for key in volume_paths}
        mounts: list[dict[str, Any]] = [
            {"type": "volume", "source": key, "target": path, "volume": {"nocopy": True}}
            for key, path in volume_paths.items()
        ]
        logs = launch.logs_path or f"{node.home}/logs"
        if container.find_mount(logs):
            mounts.append({"type": "tmpfs", "target": logs, "tmpfs": {"mode": 0o1777}})
        replaced = {*volume_paths.values(), logs, *(f"{node.config}/{file}" for file in launch.files)}
        for mount in container.mounts:
            copied = "config" in volume_paths and is_within_directory(mount.target, node.config)
            if mount.kind != "tmpfs" and mount.target not in replaced and not copied:
                volumes |= {mount.source: {"external": True}} if mount.kind == "volume" else {}
                source = _escape_dollars(mount.source)
                target = _escape_dollars(mount.target)
                mounts.append({"type": mount.kind, "source": source, "target": target, "read_only": True})
        changes = {key: value and _escape_dollars(value) for key, value in launch.environment.items()}
        # A setting can have two spellings, and the engine must get only one.
        names = resolved.get("environment", ())
        overridden = dict.fromkeys(variable for variable in names if decode_setting(variable) in changes)
        environment = resolved.get("environment", {}) | overridden | changes
        # Compose would fill a variable without a value from the shell or from `.env`.
        environment = {variable: value for variable, value in environment.items() if value is not None}
        for variable in ("ES_JAVA_OPTS", "OPENSEARCH_JAVA_OPTS"):
            options = environment.get(variable) or _escape_dollars(container.environment.get(variable, ""))
            environment[variable] = f"{options} {_SMALL_JVM.format(launch.heap_mib)}".strip()
        service = {key: resolved[key] for key in _INHERITED if resolved.get(key) is not None} | {
            "image": launch.image, "container_name": name, "environment": environment, "volumes": mounts,
            "network_mode": f"container:{self._name}", "pid": f"container:{self._name}", "pull_policy": "never",
            "labels": {_LABEL: self._docker.project.name}, "healthcheck": {"disable": True}, "cpu_shares": 2,
            "oom_score_adj": 1000, "security_opt": ["label=disable"],
        }  # fmt: skip
        injected: dict[str, Any] = {}
        for kind in ("configs", "secrets"):  # those from files are among the mounts
            entries = [entry for entry in resolved.get(kind, ()) if "file" not in model[kind][entry["source"]]]
            service[kind] = entries
            injected[kind] = {entry["source"]: model[kind][entry["source"]] for entry in entries}
        return {"services": {"node": service}, "volumes": volumes, **injected}


def _escape_dollars(text: str) -> str:
    """Escape dollar signs, because Compose interpolates the model a second time."""
    return text.replace("$", "$$")
