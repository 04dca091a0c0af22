"""The upgrade state on the Docker host, which lets any Shardlift process continue or undo an upgrade.

The state includes text that Shardlift writes to the Compose files. It is therefore stored outside the data volumes, so
that the engine's user cannot tamper with it.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from pydantic import TypeAdapter, ValidationError

from shardlift.errors import DriverError
from shardlift.hosts.compose.docker import Docker, build_command_error
from shardlift.hosts.compose.file_edit import FileEdit
from shardlift.hosts.compose.image_edits import FinalEdits, ImageChange
from shardlift.hosts.compose.settings_edits import SettingsChange

_TIMEOUT_S = 60.0
# Only a missing file is an empty state. An empty file is damaged.
_READ = 'if test -e "$1"; then cat "$1"; else echo "{}"; fi'
_WRITE = """export LC_ALL=C
make_directory() { test -d "$1" || { make_directory "$(dirname "$1")" && mkdir -p "$1" && sync "$(dirname "$1")"; }; }
umask 077 && make_directory "${1%/*}" && cat >"$1.new" && test "$(sha256sum <"$1.new" | cut -c 1-64)" = "$2" &&
sync "$1.new" && mv "$1.new" "$1" && sync "${1%/*}" || { rm -f "$1.new"; exit 1; }"""
_DELETE = """test -e "$1" || exit 0
rm -f "$1" && sync "${1%/*}" && { rmdir "${1%/*}" 2>/dev/null || :; }"""


@dataclass(frozen=True, slots=True)
class ServicePlan:
    """The upgrade plan for one service.

    `staged` is the name that the new image has until the service is switched to it. `old_release` identifies the
    pre-upgrade release in the same format as `Node.image_id`.
    """

    old_image: str
    old_image_id: str
    staged: str
    image: ImageChange
    old_release: str = ""
    settings: SettingsChange = field(default_factory=SettingsChange)

    @property
    def new_image(self) -> str:
        return self.image.new_image or self.old_image

    @property
    def edits(self) -> tuple[FileEdit, ...]:
        return *self.settings.edits, *self.image.pins

    @property
    def edited_keys(self) -> set[str]:
        """The keys of the service's flattened definition that the edits change."""
        variables = {f"environment.{name}" for name in self.settings.environment}
        return variables | {value.key for value in self.image.values}


@dataclass(slots=True)
class Upgrade:
    """The plan and progress of a project's upgrade.

    `switched`: the services whose Compose files refer to the new image.
    `is_final`: whether Shardlift has started to replace the per-service image pins with the final edits.
    `skipped`: the Kibana or Dashboards services that are not upgraded, each with the reason.
    `fingerprints`: a fingerprint of each node's metadata, taken before it was switched to the new image.
    """

    key: str
    release: str
    nodes: Mapping[str, ServicePlan]
    dashboards: Mapping[str, ServicePlan]
    skipped: Mapping[str, tuple[str, str]]
    final: FinalEdits
    switched: set[str] = field(default_factory=set)
    is_final: bool = False
    fingerprints: dict[str, str] = field(default_factory=dict)

    @property
    def plans(self) -> dict[str, ServicePlan]:
        return {**self.nodes, **self.dashboards}


@dataclass(slots=True)
class Definition:
    """A snapshot of a service's definition, taken when its container last matched the Compose files.

    `placeholder` is the ID of the placeholder container that the task created, if any.
    """

    digests: dict[str, str]
    placeholder: str = ""


@dataclass(slots=True)
class ProjectState:
    """The persistent state of a Compose project. All fields except `upgrade` and `archives` are keyed by service.

    `kept`: the key of the service's rollback data.
    `archives`: the service and digest of each saved image, by image ID.
    `returned`: the last completed rollback attempt.
    `incomplete`: services whose image and data may not match.
    `data_sources`: the volumes that held the data when the service was put on hold.
    `stopped`: Kibana or Dashboards services that must be restarted.
    `suspended`: Dashboards services that are stopped for an index rebuild.
    `sidecars`: the parent services to which each sidecar must be reattached.
    `definitions`: recorded definitions, kept until the task has replaced the container.
    """

    upgrade: Upgrade | None = None
    kept: dict[str, str] = field(default_factory=dict)
    archives: dict[str, tuple[str, str]] = field(default_factory=dict)
    returned: dict[str, str] = field(default_factory=dict)
    incomplete: set[str] = field(default_factory=set)
    data_sources: dict[str, list[str]] = field(default_factory=dict)
    stopped: set[str] = field(default_factory=set)
    suspended: set[str] = field(default_factory=set)
    sidecars: dict[str, list[str]] = field(default_factory=dict)
    definitions: dict[str, Definition] = field(default_factory=dict)

    def find_plan(self, service: str) -> ServicePlan | None:
        return self.upgrade.plans.get(service) if self.upgrade else None

    def is_switched(self, service: str) -> bool:
        return self.upgrade is not None and service in self.upgrade.switched


_ADAPTER = TypeAdapter(ProjectState)


class StateFile:
    """The file that stores a project's state, accessed as the login user. It is deleted when the state is empty."""

    def __init__(self, docker: Docker, directory: str) -> None:
        self._host = docker.host
        engine = hashlib.sha256(docker.project.docker_id.encode()).hexdigest()[:8]
        self.path = f"{directory}/{docker.project.name}-{engine}.json"
        self._lock = asyncio.Lock()

    async def read(self) -> ProjectState:
        content = await self._run_script(_READ, "read")
        try:
            return _ADAPTER.validate_json(content)
        except ValidationError:  # its message would quote the user's files
            raise DriverError(
                f"{self.path} is corrupt", remedy="restore it, or delete it to give up the rollback"
            ) from None

    @asynccontextmanager
    async def update(self) -> AsyncIterator[ProjectState]:
        """Yield the project state for modification, and save any changes on exit.

        Nothing is saved if the body of the `with` statement raises an exception.
        """
        async with self._lock:
            state = await self.read()
            before = _ADAPTER.dump_json(state)
            yield state
            if (content := _ADAPTER.dump_json(state)) != before:
                await self._run_script(_DELETE if state == ProjectState() else _WRITE, "write", content)

    async def _run_script(self, script: str, action: str, content: bytes = b"") -> bytes:
        name = "process" if action == "read" else "state"  # the command log leaves out polling
        argv = ("sh", "-c", script, name, self.path, hashlib.sha256(content).hexdigest())
        result = await self._host.run(argv, stdin=content, timeout_s=_TIMEOUT_S)
        if result.code:
            problem = f"{self._host.name}: cannot {action} {self.path}"
            raise build_command_error(problem, result, "check the permissions and the disk there, then try again")
        return result.stdout
