"""Container details parsed from `docker inspect` output. Performs no I/O."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import PurePosixPath
from typing import Any

LABEL = "com.docker.compose."
HOLD_MESSAGE = "Shardlift is keeping this node stopped"
_SECRET_NAME = re.compile(r"pass|secret|token|key", re.IGNORECASE)
SECRET_LENGTH_MIN = 6  # masking shorter values would garble ordinary words


@dataclass(frozen=True, slots=True)
class ContainerMount:
    """A mount in a container. `kind`: bind, volume or tmpfs. `source`: a host path or volume name."""

    kind: str
    source: str
    target: str


@dataclass(frozen=True, slots=True)
class Container:
    """A container as reported by `docker inspect`.

    `status` is Docker's state, such as "running" or "restarting". `command` includes the entrypoint. `namespaces_from`
    lists the containers whose network, PID or IPC namespace this one shares, and `volumes_from` lists those whose
    volumes it mounts. Both contain container IDs or names.
    """

    id: str
    name: str
    image: str
    image_id: str
    status: str
    pid: int
    started_at_s: float
    restart_count: int
    exit_code: int
    labels: Mapping[str, str]
    mounts: tuple[ContainerMount, ...]
    published_ports: frozenset[int]
    groups: tuple[str, ...]
    command: str = field(repr=False)
    environment: Mapping[str, str] = field(repr=False)
    finished_at_s: float = 0
    oom_killed: bool = False
    created_at_s: float = 0
    namespaces_from: tuple[str, ...] = ()
    volumes_from: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""

    @classmethod
    def parse(cls, data: Mapping[str, Any]) -> Container:
        config = data["Config"]
        state = data["State"]
        host = data["HostConfig"]
        mounts = [
            ContainerMount(mount["Type"], mount.get("Name") or mount["Source"], mount["Destination"].rstrip("/"))
            for mount in data["Mounts"]
        ]
        mounts += [ContainerMount("tmpfs", "", target.rstrip("/")) for target in host.get("Tmpfs") or ()]
        modes = (host.get(key) or "" for key in ("NetworkMode", "PidMode", "IpcMode"))
        # In Elastic's images, the engine is a member of group 0, through which it may have access to a bind mount.
        image_groups = ("0",) if "ELASTIC_CONTAINER=true" in (config["Env"] or ()) else ()
        return cls(
            id=data["Id"],
            name=data["Name"].removeprefix("/"),
            image=config["Image"],
            image_id=data["Image"],
            status=state["Status"],
            pid=state["Pid"],
            started_at_s=datetime.fromisoformat(state["StartedAt"]).timestamp(),
            restart_count=data["RestartCount"],
            exit_code=state["ExitCode"],
            labels=config["Labels"] or {},
            mounts=tuple(mounts),
            published_ports=frozenset(int(port.partition("/")[0]) for port in host.get("PortBindings") or ()),
            groups=(*(host.get("GroupAdd") or ()), *image_groups),
            command=" ".join((*(config["Entrypoint"] or ()), *(config["Cmd"] or ()))),
            environment={
                name: value for name, _, value in (variable.partition("=") for variable in config["Env"] or ())
            },
            finished_at_s=datetime.fromisoformat(state["FinishedAt"]).timestamp(),
            oom_killed=state["OOMKilled"],
            created_at_s=datetime.fromisoformat(data["Created"]).timestamp(),
            namespaces_from=tuple(mode.partition(":")[2] for mode in modes if mode.startswith("container:")),
            volumes_from=tuple(source.partition(":")[0] for source in host.get("VolumesFrom") or ()),
            user=config.get("User", ""),
            working_dir=config.get("WorkingDir", ""),
        )

    @property
    def service(self) -> str:
        return self.get_label("service")

    @property
    def is_placeholder(self) -> bool:
        """Whether the container runs a placeholder instead of the engine."""
        return HOLD_MESSAGE in self.command

    @property
    def is_active(self) -> bool:
        """Whether the container's real program, not a placeholder, is running or about to be restarted."""
        return self.status in {"running", "restarting", "paused"} and not self.is_placeholder

    @property
    def has_install_command(self) -> bool:
        """Whether the container's command installs plugins or keystore entries at startup."""
        return re.search(r"-plugin\s+install|-keystore\s+add", self.command) is not None

    def has_name(self, reference: str) -> bool:
        return reference in {self.id, self.id[:12], self.name}

    def is_attached_to(self, parent: Container) -> bool:
        """Return whether this container shares a namespace or volumes with `parent`.

        A reference by name is ignored if `parent` is newer than this container, because it then refers to an earlier
        container with the same name.
        """
        references = (*self.namespaces_from, *self.volumes_from)
        return parent.id in references or (
            any(map(parent.has_name, references)) and self.created_at_s >= parent.created_at_s
        )

    def get_label(self, name: str) -> str:
        return self.labels.get(LABEL + name, "")

    def find_mount(self, path: str) -> ContainerMount | None:
        """Return the innermost mount that contains this path."""
        around = (mount for mount in self.mounts if is_within_directory(path, mount.target))
        return max(around, key=lambda mount: len(mount.target), default=None)

    def mask_secrets(self, text: str) -> str:
        """Mask the passwords from the container's environment in `text`. Entrypoint scripts can print them."""
        for name, value in self.environment.items():
            if _SECRET_NAME.search(name) and len(value) >= SECRET_LENGTH_MIN and not value.startswith("/"):
                text = text.replace(value, "***")
        return text


def list_sidecars(containers: Sequence[Container], service: str) -> list[Container]:
    """Return the active containers that share the service's namespaces or volumes.

    Containers that are attached indirectly, through another sidecar, are included. The result is in dependency order.
    """
    parents = [container for container in containers if container.service == service]
    sidecars = list[Container]()
    while parents:
        candidates = (container for container in containers if container.is_active and container not in sidecars)
        parents = [container for container in candidates if any(map(container.is_attached_to, parents))]
        sidecars += parents
    return sidecars


def is_within_directory(path: str, directory: str) -> bool:
    """Return whether the path is the directory itself, or inside it."""
    return PurePosixPath(path).is_relative_to(directory)
