"""The interfaces through which Shardlift manages the files and processes on a node's host.

`Hosts` only inspects nodes. A `Driver` also stops, changes and starts them. `MachineDriver`, `Provisioner`,
`RevertDriver` and `RollbackDriver` each add one capability.
"""

# ruff: noqa: ARG002  # the methods name their arguments for those that implement them

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, datetime
from typing import Protocol, cast

from shardlift.engine_logs.failure_cause import find_cause
from shardlift.errors import DriverError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.model import (
    Finding,
    ForcedZones,
    HostReport,
    Image,
    NewHost,
    Node,
    ObservedNode,
    ObservedPlugin,
    Rehearsal,
    Version,
)
from shardlift.model.comparison import Reply, Request, SandboxCapacity
from shardlift.model.deprecation_log import DeprecationLog
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.observation import ServiceLocation
from shardlift.model.repository_storage import Place
from shardlift.model.system_indices import StartupSettings
from shardlift.processes.subprocesses import ProgramResult


class HostUnreachableError(DriverError):
    """The connection to a host was lost, or timed out. The last command may have run, not run, or still be running."""


class AgentMismatchError(DriverError):
    """The installed host agent has another protocol, and Shardlift cannot upload its own. No command has run."""


@dataclass(frozen=True, slots=True)
class CompletedCommand:
    """The result of a command that finished on a host. A lost connection raises HostUnreachableError instead.

    If a signal terminated the command, `code` is 128 plus the signal number.
    """

    code: int
    stdout: bytes
    stderr: str


class Host(Protocol):
    """A machine on which Shardlift runs commands.

    `argv` is quoted, so no shell expands it. `timeout_s` applies to the whole call. If the connection is lost, `stdin`
    may be truncated, and the command must be able to detect that.

    Both methods raise HostUnreachableError if the outcome is unknown. Any other DriverError requires operator action,
    so retrying does not help.
    """

    name: str

    async def run(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> CompletedCommand:
        """Run the command as the login user."""

    async def run_as_root(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> CompletedCommand:
        """Run the command as root."""


@dataclass(frozen=True, slots=True)
class EngineProcess:
    """A running engine process, identified by its PID and start time because the kernel reuses PIDs."""

    pid: int
    started_at_s: float


@dataclass(frozen=True, slots=True)
class StopResult:
    """The result of stopping a process.

    `already_done` is true if the process was not running. `killed` is true if it did not exit in time after SIGTERM and
    had to be killed.
    """

    already_done: bool
    killed: bool
    took_s: float


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup of a node's configuration. `digest` is the SHA-256 of its names and contents; `links` lists symlinks."""

    digest: str
    files: tuple[str, ...]
    plugins: tuple[ObservedPlugin, ...]
    links: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ConfigRestoreResult:
    """The result of restoring a node's configuration.

    `already_done`: whether an earlier call had already restored the configuration.
    `translated`: one message for each setting that was renamed or removed for the target release.
    `preserved_files`: the operator-modified files that were not replaced with the image's defaults.
    `diffs`: the changes to the operator's files, with passwords masked.
    `notes`: what became of the operator's files in the engine's home directory.
    """

    already_done: bool
    translated: tuple[str, ...]
    preserved_files: tuple[str, ...]
    diffs: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class MovePreview:
    """The findings and file changes that a set of node moves would produce.

    `old_host_diffs` contains the diffs for files on each node's current host, and `new_host_diffs` contains those for
    its new host. Both are keyed by node, with passwords masked.
    """

    findings: tuple[Finding, ...] = ()
    old_host_diffs: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    new_host_diffs: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


class Sandbox(ABC):
    """An isolated single-node engine on a node's host, with that node's plugins and word lists.

    It is reachable only through `Sandbox.send_requests`. Methods raise DriverError, whose message never contains
    request or response data.
    """

    @abstractmethod
    async def fetch_capacity(self) -> SandboxCapacity:
        """Return the host resources available for the sandbox. Read-only."""

    @abstractmethod
    async def stage_release(self, image: Image) -> None:
        """Stage a release on the host, unless the node already has it."""

    @abstractmethod
    async def start(
        self, release: str, *, heap_mib: int, deadline_s: int, free_mib: int, keeps_data: bool
    ) -> str | None:
        """Start the sandbox and wait for HTTP. Return the engine's error message if it fails to start.

        Any previous instance is killed. The host deletes the sandbox and its data after `deadline_s` without requests,
        or when free disk space falls below `free_mib`.
        """

    @abstractmethod
    async def send_requests(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        """Send the requests one at a time and return their responses in order.

        The result is cut off at 4 MiB, but always includes the first response. If it is cut off, the first request
        without a response may already have been sent. An empty request list only resets the sandbox's idle timeout.
        """

    @abstractmethod
    async def remove(self, *, cleanup: bool) -> None:
        """Delete the sandbox and its data, and optionally the releases and the agent that Shardlift uploaded."""


class Hosts(ABC):
    """The interface for querying a cluster's hosts, which every cluster type supports.

    Methods raise DriverError with a cause and remedy. Class attributes describe the implementation:

    `inspects`: whether the hosts can be inspected. An inspection leaves files on them until `Hosts.clean_up` is called,
    so concurrent requests would interfere with each other.
    `has_disks`: whether `inspect_directories` can describe the nodes' disks.
    `by_hand`: whether an operator may make the changes on the hosts instead of Shardlift.
    `prepares_at_once`: whether `prepare_image` completes immediately.
    """

    inspects = False
    by_hand = True
    prepares_at_once = False

    @property
    def has_disks(self) -> bool:
        return self.inspects or isinstance(self, Provisioner)

    @abstractmethod
    async def find_process(self, node: Node) -> EngineProcess | None:
        """Return the node's running process, or None. Also finds an engine that was started manually."""

    async def find_processes(
        self, nodes: Sequence[Node], members: Mapping[str, ObservedNode]
    ) -> Sequence[EngineProcess | None]:
        """Return the process of each node. `members`: the current cluster members, by name."""
        return await map_concurrently(nodes, self.find_process)

    @abstractmethod
    async def read_log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        """Return the last lines that the engine has logged or printed, oldest first. May be empty."""

    async def explain_exit(self, node: Node) -> str:
        """Return the cause of the engine's last startup failure, or an empty string if it is unknown.

        The result is a single line that contains no passwords.
        """
        return find_cause(await self.read_log_tail(node))

    @abstractmethod
    async def prepare_image(self, image: Image) -> None:
        """Download, verify and unpack the image on the host. Shardlift calls this before it stops any node."""

    @abstractmethod
    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        """Return whether the image has been prepared on the node's host, or on all hosts if no node is given."""

    async def read_build_date(self, node: Node, image: Image) -> date | None:
        """Return the build date of an image that has been prepared for the node, or None if it is unknown."""
        return None

    async def find_java_problem(self, image: Image) -> str | None:
        """Return an error message if no JVM on the host can run the image, otherwise None."""
        return None

    async def list_image_plugins(self, image: Image) -> tuple[ObservedPlugin, ...] | None:
        """Return the plugins in a prepared image, or None if unknown."""
        return None

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        """Inspect each node's host for an upgrade, and return the reports by node name.

        The result is empty if Shardlift has no access to the hosts. The only side effect is a package index refresh. If
        an image is given, a copy of each node is also test-started with it. That image must already be prepared.
        """
        return {}

    async def preview_upgrade(self, nodes: Collection[Node], image: Image) -> Mapping[str, HostReport]:
        """Inspect the hosts for an upgrade to this image, without a rehearsal. The image need not be prepared."""
        return await self.inspect_hosts(nodes)

    async def inspect_startup(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        """Check whether each node can restart, and return the reports by node name.

        This changes nothing and queries no package repository. The result is empty if Shardlift has no access to the
        hosts. If a host cannot be queried, its report contains the reason and no error is raised.
        """
        return {}

    async def rehearse_restart(
        self, nodes: Collection[Node], reports: Mapping[str, HostReport]
    ) -> Mapping[str, Rehearsal]:
        """Test-start a copy of each node as it is now, and return the results by node name. No error is raised.

        `reports` are from `inspect_startup`. A node is omitted if its report already shows that it cannot restart.
        """
        return {}

    async def read_discovery_config(self, node: Node) -> DiscoveryConfig | None:
        """Return the discovery settings for the node's next start, or None without host access. Read-only."""
        return None

    async def find_missing_files(self, node: Node, paths: Sequence[str]) -> tuple[str, ...] | None:
        """Return the files that the engine cannot read, or None without host access. Read-only.

        A path is absolute, or relative to the configuration directory.
        """
        return None

    async def inspect_directories(self, node: Node, paths: Sequence[str]) -> Mapping[str, Place]:
        """Describe directories as the node sees them, by their absolute paths. Unknown ones are omitted. Read-only."""
        return {}

    async def find_service(self, node: Node) -> ServiceLocation | None:
        """Return the node's systemd unit with its directories, or None if there is none that Shardlift knows."""
        return None

    async def read_deprecation_log(self, node: Node, now: datetime) -> DeprecationLog | None:
        """Return the recent deprecation log of a running node, or None without host access. Read-only."""
        return None

    async def read_startup_settings(self, node: Node) -> StartupSettings:
        """Return the settings of a running OpenSearch node from its host. Read-only."""
        return StartupSettings(unknown_reason="Shardlift cannot read the settings on its host")

    async def suspend_dashboards(self) -> None:
        """Stop OpenSearch Dashboards for an index rebuild, if Shardlift manages it."""
        return

    async def restart_suspended_dashboards(self) -> None:
        """Restart the Dashboards services that `suspend_dashboards` stopped.

        This also works if a different Shardlift process suspended them.
        """
        return

    @abstractmethod
    async def inspect_new_host(self, node: Node, host: str) -> NewHost:
        """Inspect the host that a node would move to. Raises DriverError if the node cannot move there."""

    def get_sandbox(self, node: Node, *, job_id: str) -> Sandbox:
        """Return a comparison sandbox on the node's host. Available only if `inspects` is true."""
        raise DriverError("the hosts of this cluster have no sandbox", remedy="adopt it with --ssh")

    async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
        """Remove everything that a finished task left on the hosts.

        `hosts`: the addresses of hosts that nodes moved to or were planned to move to.
        """
        return


class Driver(Hosts):
    """Hosts that Shardlift manages directly: over SSH, locally or in the simulator.

    Every method is idempotent. `task_id` links repeated calls from the same task. Drivers with more
    capabilities also inherit from `MachineDriver`, `Provisioner`, `RevertDriver` or `RollbackDriver`.
    """

    @abstractmethod
    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        """Start the engine unless it is running, without waiting for HTTP. Never starts it twice, even after a crash.

        `bootstrap`: the names of the initial master nodes, only for a cluster's first election. Drivers for adopted
        nodes ignore it.
        """

    async def list_dependent_units(self, node: Node) -> tuple[str, ...]:
        """Return the running services that a stop of the node also stops, and that its start does not start again."""
        return ()

    async def start_dependent_units(self, node: Node, units: Sequence[str]) -> tuple[str, ...]:
        """Start these services on the host of a running node, and return those that have failed."""
        return tuple(units)

    async def leave_note(self, node: Node, lines: Sequence[str], *, task_id: str) -> None:
        """Write a note on the host that tells operators why the stopped node does not start."""

    async def check_installation(self, node: Node, image: Image, *, task_id: str) -> None:
        """Raise DriverError if a package lock or a full disk would block the installation.

        Call before stopping the node.
        """

    async def is_unchanged(self, node: Node, *, task_id: str) -> bool:
        """Return whether a failed installation has finished and is known to have left the node's release unchanged."""
        return await self.fetch_image_id(node) == node.image_id

    async def confirm_data_paths(self, node: Node, *, task_id: str, node_id: str) -> None:
        """Raise DriverError unless the node's data paths are verified and can be emptied.

        Call this before stopping the node. If the node is already down, the paths are verified against `node_id`, which
        is the engine's node ID or an empty string if that is unknown.
        """

    async def stop_dashboards(self) -> None:
        """Stop Kibana or Dashboards, if the driver manages them.

        Call this before the nodes change to a version that Kibana or Dashboards is incompatible with.
        """

    async def finish_installation(self, *, task_id: str, timeout_s: float) -> None:
        """Update shared files and Kibana or Dashboards after all nodes run the same version."""

    @abstractmethod
    async def stop(self, node: Node, *, timeout_s: float) -> StopResult:
        """Send SIGTERM and wait up to `timeout_s`. If the process is still running, send SIGKILL and wait 10 s more.

        Implementations send the signal through `guards.deliver_stop`.
        """

    @abstractmethod
    async def back_up_config(self, node: Node, *, task_id: str) -> Backup:
        """Back up the node's configuration and its list of plugins.

        Repeated calls with the same key return the existing backup. The backup is updated only if someone has changed
        the configuration and `restore_config` has not rebuilt it yet.
        """

    @abstractmethod
    async def fetch_image_id(self, node: Node) -> str | None:
        """Return the ID of the image installed for the node, or None if it has no engine."""

    @abstractmethod
    async def fetch_installed_version(self, node: Node) -> Version | None:
        """Return the version that the node would start with, according to the files on the host, or None if unknown."""

    @abstractmethod
    async def switch_image(self, node: Node, image: Image, *, task_id: str, fresh_data: bool) -> bool:
        """Switch a stopped node to this image with one atomic rename. With `fresh_data`, also empty its data directory.

        The old data stays on the host until `discard_old_data`. Returns False if an earlier call already did this.
        Raises DriverError if the node is running.
        """

    @abstractmethod
    async def restore_config(
        self, node: Node, image: Image, *, task_id: str, zone: str | None = None
    ) -> ConfigRestoreResult:
        """Adapt the node's configuration to the image. Requires a backup with the same key.

        `zone`: the node's new zone, or None to keep the configured one.
        """

    @abstractmethod
    async def list_plugins(self, node: Node) -> tuple[ObservedPlugin, ...]:
        """Return the plugins of the node's current engine, sorted by name."""

    @abstractmethod
    async def run_script(
        self, node: Node, script: bytes, *, task_id: str, environment: Mapping[str, str], timeout_s: float
    ) -> ProgramResult:
        """Run an operator's script on the host of the node, never as root unless Shardlift logs in as root.

        It runs once per key. After a failure, the next call runs it again.
        """

    async def is_host_maintenance_done(self, node: Node, *, task_id: str, script: bool, reboot: bool) -> bool:
        """Return whether the task's maintenance on the node's host is known to be complete. Read-only.

        If `script` is true, the operator's script must have succeeded. If `reboot` is true, the host must have
        rebooted.
        """
        return False

    @abstractmethod
    async def discard_old_data(self, node: Node, *, task_id: str) -> None:
        """Delete the old data and the script stored for this key, after work on the node has finished."""

    async def prepare_rejection(self, node: Node, image: Image, *, upgrade_id: str) -> None:
        """Stage the node's previous image on its host, and verify that its pre-upgrade backup exists.

        `upgrade_id` is the ID of the task that made the backup. The node may be running.
        """
        await self.prepare_image(image)

    async def revert_canary(self, node: Node, image: Image, *, task_id: str, upgrade_id: str) -> ConfigRestoreResult:
        """Revert a stopped node to its pre-upgrade image, with an empty data directory.

        Plugins, settings, JVM options and the keystore are restored from the backup of the task with the ID
        `upgrade_id`. The initial master nodes setting is removed. A backup for `task_id` must also exist. The new
        version's data stays on the host until `discard_old_data` is called.

        Implementations must empty the data directory last. If an earlier step fails, the new version may be started
        again and must still have its data.
        """
        changed = await self.switch_image(node, image, task_id=task_id, fresh_data=False)
        changed |= await self.switch_image(node, image, task_id=task_id, fresh_data=True)
        return ConfigRestoreResult(already_done=not changed, translated=(), preserved_files=())


class MachineDriver(Driver):
    """A driver for nodes on dedicated machines. It can reboot hosts and move nodes between them."""

    async def preview_moves(
        self, hosts: Mapping[str, NewHost], to_zones: Mapping[str, str], forced: ForcedZones | None
    ) -> MovePreview:
        """Return the findings and file changes for moving these nodes in the given order. Read-only."""
        return MovePreview()

    @abstractmethod
    async def prepare_new_host(self, node: Node, host: NewHost, *, task_id: str, zone: str | None) -> str:
        """Install the node's release, plugins, configuration, keystore and certificates on the new host.

        The node does not move yet. A copy of it is test-started on the new host in a sandbox without a network. This
        test is skipped if it has already passed with the same files. Raises DriverError if the copy fails to start, or
        if Shardlift or the other nodes would reject its certificates. Returns the reason if the test is inconclusive.
        """

    @abstractmethod
    async def update_seed_hosts(self, node: Node, host: NewHost, *, task_id: str) -> tuple[str, ...]:
        """Write the new address into the configuration of all other nodes. Return the diffs."""

    async def revert_seed_hosts(self, node: Node, host: NewHost, *, task_id: str) -> None:
        """Restore the old address in the other nodes' configuration after the node has returned to its old host."""

    async def write_forced_zones(
        self, forced: ForcedZones, to_zones: Mapping[str, str], *, task_id: str
    ) -> tuple[str, ...]:
        """Update the forced awareness zones in every file that sets them.

        Return a message for each node that failed.
        """
        return ()

    @abstractmethod
    async def set_enabled(self, node: Node, *, task_id: str, enabled: bool) -> None:
        """Enable or disable the node on the host at its address. An enabled node starts when the host boots."""

    @abstractmethod
    async def find_reboot_problem(self, nodes: Collection[Node]) -> str | None:
        """Return an error message if the nodes' hosts cannot be rebooted one at a time, otherwise None."""

    @abstractmethod
    async def reboot(self, node: Node, *, task_id: str, timeout_s: float) -> None:
        """Reboot the host of the stopped node, once per key, and wait until it is back. The node stays down."""


class Provisioner(Driver):
    """A driver for nodes that Shardlift creates. It can add and delete nodes, and transfer their data directories."""

    @abstractmethod
    async def allocate_endpoints(self, count: int, taken: frozenset[str]) -> tuple[tuple[str, int, int], ...]:
        """Return (address, HTTP port, transport port) for each new node. No address is in `taken`."""

    @abstractmethod
    async def create_node(
        self,
        node: Node,
        image: Image,
        *,
        seeds: tuple[Node, ...],
        heap_mib: int,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        """Create the node's files: configuration, data, logs, engine link.

        `seeds` are all nodes of its cluster. `attributes` are node attributes, which never override its zone.
        """

    @abstractmethod
    async def transfer_data(self, source: Node, target: Node, *, task_id: str) -> bool:
        """Move the data directory of `source` to `target`, leaving `source` with an empty one.

        Uses a single rename, once per key, and returns False if an earlier call already did it. Raises DriverError if
        either node is running, or if `switch_image` with `fresh_data` has not emptied `target`. If `target` has been
        started since then, its new data also stays on the host until `discard_old_data`.
        """

    @abstractmethod
    async def ensure_snapshot_dir(self, node: Node) -> str:
        """Return the cluster's shared snapshot directory, creating it if necessary."""

    @abstractmethod
    async def delete_node(self, node: Node) -> None:
        """Stop the node if it runs, and delete all its files."""


class CannotRevertError(DriverError):
    """The old engine is unavailable, has failed before, or must not open the data. The node's files are unchanged."""


class RevertDriver(Driver):
    """A driver that can revert a single node to its old version."""

    @abstractmethod
    async def revert(self, node: Node, *, task_id: str) -> str:
        """Stop the node, restore the engine and files from this key's backup, and start it.

        Return the engine's name and version, such as `opensearch:2.19.4`. Raises CannotRevertError.
        """


class RollbackDriver(Driver):
    """A driver that can save rollback data, so that all nodes can return to the old version together.

    In all methods, `task_id` is the ID of the upgrade task. Only `delete_rollback_data` deletes rollback data;
    `discard_old_data` and `Hosts.clean_up` leave it in place. After the release has been saved, methods must not rely
    on `Node.image_id`, because the database may contain either the old or the new image ID.
    """

    @abstractmethod
    async def check_rollback_support(self, nodes: Collection[Node]) -> Mapping[str, str]:
        """Check that each host can store rollback data, and return error messages by node name.

        A host fails the check if it does not support hard links or the old package is unavailable. Each message
        includes the cause and the remedy. The check leaves no files behind.
        """

    @abstractmethod
    async def save_rollback_release(self, node: Node, *, task_id: str) -> None:
        """Save the running package or engine, the plugins, the configuration and the keystore. The node may be running.

        Called only before `switch_image` for this key. Each call replaces what an earlier one saved.
        """

    @abstractmethod
    async def save_rollback_data(self, node: Node, *, task_id: str) -> int:
        """Save each data directory of the stopped node in a subdirectory, and return the total size in bytes.

        Lucene files are hard-linked and all others are copied. Each saved tree is either complete or absent, even after
        a power failure, and replaces the one from an earlier call. Raises DriverError if the node is running or the
        disk is full.
        """

    @abstractmethod
    async def verify_rollback_data(self, node: Node, *, task_id: str) -> Version | None:
        """Raise DriverError unless the saved release and data are complete, unchanged and belong to this node.

        Return the version of the saved release, or None if the host cannot determine it.
        """

    async def rehearse_rollback(self, node: Node, *, task_id: str) -> Rehearsal:
        """Start the old release in a sandbox, with the files that a rollback would restore, and check its certificates.

        The node may be running, and nothing stays on its host. Only a driver with `inspects` has a sandbox.
        """
        return Rehearsal(starts=None, cause="the hosts of this cluster have no sandbox")

    @abstractmethod
    async def is_data_untouched(self, node: Node, *, task_id: str) -> bool:
        """Return True only if no engine has opened or created a shard copy since the rollback data was saved.

        The node may be running. Directories that the new version only moved, or that a rollback restored, count as
        untouched.
        """

    @abstractmethod
    async def restore_rollback_data(self, node: Node, *, task_id: str, attempt: str) -> None:
        """Restore a stopped node's saved release and a copy of its saved data.

        This also works on a partially upgraded node, and does not modify the rollback data. A call does nothing if one
        with the same `attempt` has already completed. Once the restore has changed anything, the engine stays down
        until `start` is called, even after a reboot. The new version's data stays on the host until
        `delete_rollback_data` is called.
        """

    @abstractmethod
    async def delete_rollback_data(self, node: Node, *, task_id: str) -> None:
        """Delete the rollback data for this key, and any data that a rollback set aside. The node may be running."""


def require_capability[DriverT: Hosts](hosts: Hosts, ability: Callable[[], DriverT], to: str) -> DriverT:
    """Return `hosts` as the given driver type, or raise DriverError if it lacks that capability.

    `to` describes the operation for the error message.
    """
    if not isinstance(hosts, cast("type", ability)):  # mypy rejects an abstract class as `type[...]`
        raise DriverError(f"Shardlift cannot {to} on the hosts of this cluster", remedy="do it manually on the hosts")
    return cast("DriverT", hosts)
