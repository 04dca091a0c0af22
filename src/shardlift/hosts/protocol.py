"""The interfaces through which Shardlift works on the host of a node, with its files and processes.

`Hosts` only asks. A `Driver` also stops, changes and starts nodes. `Machines`, `Provisioner`, `Revertible` and
`Keeper` add one ability each.
"""

# ruff: noqa: ARG002  # the methods name their arguments for those that implement them

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, TypeVar, cast

from shardlift.errors import DriverError
from shardlift.hosts.at_once import on_each
from shardlift.model import (
    Finding,
    ForcedZones,
    HostReport,
    Image,
    NewHost,
    Node,
    NodeSeen,
    PluginSeen,
    Rehearsal,
    Version,
)
from shardlift.model.comparison import Reply, Request, Room
from shardlift.system.program import Ended
from shardlift.text.log_cause import find_cause


class HostUnreachableError(DriverError):
    """The connection to a host was lost, or timed out. The last command may have run, not run, or still be running."""


@dataclass(frozen=True, slots=True)
class Completed:
    """A command that ended on a host. A lost connection is no result: it raises HostUnreachableError.

    `code` is 128 and the signal's number if a signal ended it.
    """

    code: int
    stdout: bytes
    stderr: str


class Host(Protocol):
    """One machine where Shardlift runs commands.

    `argv` goes to the host quoted, so no shell changes it. `timeout_s` is the time limit of the whole call. If the
    connection is lost, the command may read only the beginning of `stdin`, and it must be able to notice that.

    Both methods raise HostUnreachableError if it is unknown what happened. Any other DriverError needs a person, so it
    does not help to wait.
    """

    name: str

    async def run(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> Completed:
        """Run the command as the user that logs in."""

    async def as_root(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> Completed:
        """Run the command as root."""


@dataclass(frozen=True, slots=True)
class ProcessSeen:
    """A living engine process. `(pid, started_at_s)` identifies it, because the kernel reuses pids."""

    pid: int
    started_at_s: float


@dataclass(frozen=True, slots=True)
class Stopped:
    """How a process ended. `already`: it did not run. `killed`: it did not end in time after SIGTERM."""

    already: bool
    killed: bool
    took_s: float


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup of a node's configuration. `digest` is a sha256 of names and contents. `links`: its symbolic links."""

    digest: str
    files: tuple[str, ...]
    plugins: tuple[PluginSeen, ...]
    links: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of `restore`. `already`: an earlier call has done the work.

    `translated`: one line per setting that `restore` renamed or removed for the target. `kept`: names of files that the
    operator had changed, and that therefore stay instead of those of the image. `diffs`: what `restore` has changed in
    the operator's files, without passwords.
    """

    already: bool
    translated: tuple[str, ...]
    kept: tuple[str, ...]
    diffs: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Foreseen:
    """What nodes would meet on their new hosts, and all that their moves change in files.

    The diffs have no passwords, and are listed by node. `staying`: on its present host. `arriving`: on its new one.
    """

    findings: tuple[Finding, ...] = ()
    staying: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    arriving: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


class Sandbox(ABC):
    """A single engine on the host of a node, with its plugins and word lists. Only `ask` reaches it.

    All methods raise DriverError. No error has a value of a request or of its answer.
    """

    @abstractmethod
    async def room(self) -> Room:
        """Return what the host has for it. Changes nothing."""

    @abstractmethod
    async def bring(self, image: Image) -> None:
        """Bring a release to the host, unless the node has it."""

    @abstractmethod
    async def start(
        self, release: str, *, heap_mib: int, deadline_s: int, free_mib: int, keeps_data: bool
    ) -> str | None:
        """Start it, and wait for HTTP. Return the engine's words if it refuses to start. An earlier one is killed.

        After `deadline_s` without `ask`, or with less than `free_mib` of disk, the host deletes it with its data.
        """

    @abstractmethod
    async def ask(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        """Send the requests one after the other. None at all only renew the deadline.

        Returns the first answers, as many as fit into 4 MiB, and at least one. The next request may have been sent too.
        """

    @abstractmethod
    async def remove(self, *, tidy: bool) -> None:
        """Delete it with its data. `tidy`: also the releases and the agent that Shardlift has brought."""


class Hosts(ABC):
    """What Shardlift can ask about the hosts of any cluster. All methods raise DriverError with cause and remedy.

    `inspects`: it can look at the hosts, and leaves files there until `tidy`. Two requests would disturb each other.
    `by_hand`: a person may work there instead of Shardlift. `prepares_at_once`: `prepare` takes no time.
    """

    inspects, by_hand, prepares_at_once = False, True, False

    @abstractmethod
    async def process(self, node: Node) -> ProcessSeen | None:
        """Return the node's living process, or None. It also finds an engine that a person has started."""

    async def processes(self, nodes: Sequence[Node], members: Mapping[str, NodeSeen]) -> Sequence[ProcessSeen | None]:
        """Return the process of each node. `members`: those that are in the cluster now, by name."""
        return await on_each(nodes, self.process)

    @abstractmethod
    async def log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        """Return the last lines that the engine has logged or printed, oldest first. May be empty."""

    async def explain_exit(self, node: Node) -> str:
        """Return why the engine's last start failed, as one line without passwords. Empty if nothing records it."""
        return find_cause(await self.log_tail(node))

    @abstractmethod
    async def prepare(self, image: Image) -> None:
        """Download, verify and unpack the image on the host. Shardlift calls this before it stops any node."""

    @abstractmethod
    async def image_ready(self, image: Image, node: Node | None = None) -> bool:
        """Return whether `prepare` has done its work, on the host of this node or on all hosts."""

    async def java_problem(self, image: Image) -> str | None:
        """Return why the host has no Java for the image, or None if it has one."""
        return None

    async def image_plugins(self, image: Image) -> tuple[PluginSeen, ...] | None:
        """Return the plugins that a prepared image contains, None if unknown."""
        return None

    async def inspect(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        """Return what an upgrade would meet on the host of each node, by the node's name. Empty if nobody can ask.

        Refreshes the package indexes of the hosts, and changes nothing else. `rehearse`: also start a copy of each node
        with this image, which `prepare` has brought to the hosts.
        """
        return {}

    async def preview(self, nodes: Collection[Node], image: Image) -> Mapping[str, HostReport]:
        """Like `inspect` without a rehearsal, for an upgrade to this image. The hosts need not have it yet."""
        return await self.inspect(nodes)

    async def inspect_start(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        """Return only what decides whether each node can start again, by its name. Empty if nobody can ask.

        Asks no package source, and changes nothing. A host that cannot answer raises no error: its report says why.
        """
        return {}

    @abstractmethod
    async def survey(self, node: Node, host: str) -> NewHost:
        """Return what the node would find on another host. Raises DriverError if it cannot move there."""

    def sandbox(self, node: Node, *, key: str) -> Sandbox:
        """Return the sandbox of a comparison on the host of this node. It needs `inspects`."""
        raise DriverError("the hosts of this cluster have no sandbox", remedy="adopt it with --ssh")

    async def tidy(self, *, key: str, hosts: Collection[str] = ()) -> None:
        """Remove all that calls with this key have left on the hosts. The task has ended.

        `hosts`: addresses of hosts to which nodes have moved, or should have moved.
        """
        return


class Driver(Hosts):
    """Hosts on which Shardlift itself works: over SSH, on this machine, or in the simulator.

    Each method is idempotent: it first checks whether its work is done. `key` is a task id, and connects repeated calls
    of one task. A driver that can do more also inherits `Machines`, `Provisioner`, `Revertible` or `Keeper`.
    """

    @abstractmethod
    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> ProcessSeen:
        """Start the engine unless it runs. It never starts twice, even after a crash. Does not wait for HTTP.

        `bootstrap`: names of the initial masters, only for the first start of a cluster.
        """

    async def leave_note(self, node: Node, lines: Sequence[str], *, key: str) -> None:
        """Leave these lines where a person finds them who wonders why the stopped node does not start."""

    async def check_installation(self, node: Node, image: Image, *, key: str) -> None:
        """Raise DriverError if `switch` could not begin: a package lock, or a full disk. Call it before the stop."""

    async def is_unchanged(self, node: Node, *, key: str) -> bool:
        """Return whether a failed `switch` has certainly left the node's release as it was, and is over."""
        return await self.current_image(node) == node.image_id

    async def confirm_data_paths(self, node: Node, *, key: str, node_id: str) -> None:
        """Raise DriverError unless the node's data paths are proven and can be emptied. Call it before the stop.

        `node_id`: the engine's id of the node, or empty if unknown. It is the proof if the node is already down.
        """

    async def stop_dashboards(self) -> None:
        """Stop Kibana or Dashboards, if the driver manages them. Call it before they become incompatible."""

    async def finish_installation(self, *, key: str, timeout_s: float) -> None:
        """Once all nodes run one version, update what they share: common files, and Kibana or Dashboards."""

    @abstractmethod
    async def stop(self, node: Node, *, timeout_s: float) -> Stopped:
        """Send SIGTERM and wait up to `timeout_s`. If the process still lives, send SIGKILL and wait 10 s more."""

    @abstractmethod
    async def backup(self, node: Node, *, key: str) -> Backup:
        """Back up the node's configuration and its list of plugins, once per key. Later calls return the same backup.

        If someone changes the configuration before `restore` has rebuilt it, a later call updates the backup.
        """

    @abstractmethod
    async def current_image(self, node: Node) -> str | None:
        """Return the id of the image that the node's engine comes from. None if the node has no engine."""

    @abstractmethod
    async def installed_version(self, node: Node) -> Version | None:
        """Return the version that `start` would run, from the files on the host. None if the host cannot tell."""

    @abstractmethod
    async def switch(self, node: Node, image: Image, *, key: str, fresh_data: bool) -> bool:
        """Give the stopped node the engine of this image, by one atomic rename. `fresh_data`: and an empty data folder.

        The old data stays on the host until `discard`. Returns False if an earlier call has done all this. Raises
        DriverError while the node runs.
        """

    @abstractmethod
    async def restore(self, node: Node, image: Image, *, key: str, zone: str | None = None) -> Restored:
        """Fit the node's configuration to the image. Requires the backup of this key.

        `zone`: the node's new zone, or None to keep the configured one.
        """

    @abstractmethod
    async def plugins(self, node: Node) -> tuple[PluginSeen, ...]:
        """Return the plugins of the node's present engine, sorted by name."""

    @abstractmethod
    async def run_script(
        self, node: Node, script: bytes, *, key: str, environment: Mapping[str, str], timeout_s: float
    ) -> Ended:
        """Run an operator's script on the host of the node, never as root unless Shardlift logs in as root.

        It runs once per key. After a failure, the next call runs it again.
        """

    async def script_and_reboot_done(self, node: Node, *, key: str, script: bool, reboot: bool) -> bool:
        """Return whether it is certain that the script of this key has ended well, and that the host has rebooted.

        `script`, `reboot`: which of the two the task wants. Changes nothing.
        """
        return False

    @abstractmethod
    async def discard(self, node: Node, *, key: str) -> None:
        """Delete the old data and the script that calls with this key have kept. The node is done."""

    async def prepare_return(self, node: Node, image: Image, *, upgrade: str) -> None:
        """Bring the image that the node ran before to its host, and require the backup of the key `upgrade`.

        The node may run.
        """
        await self.prepare(image)

    async def take_back(self, node: Node, image: Image, *, key: str, upgrade: str) -> Restored:
        """Give the stopped node the image that it ran before the `upgrade`, and an empty data folder.

        Plugins, settings, options and keystore become those of the backup of that key, without a list of initial
        masters. Requires the backup of `key` too. The newer data stays on the host until `discard`.
        Empty the node last: after a failure, the new version may be started again, and must not find an empty folder.
        """
        changed = await self.switch(node, image, key=key, fresh_data=False)
        changed |= await self.switch(node, image, key=key, fresh_data=True)
        return Restored(already=not changed, translated=(), kept=())


class Machines(Driver):
    """A driver whose nodes have machines of their own. It can reboot those, and move a node to another one."""

    async def foresee_moves(
        self, hosts: Mapping[str, NewHost], to_zones: Mapping[str, str], forced: ForcedZones | None
    ) -> Foreseen:
        """Return what these nodes would meet if they moved in this order. Only reads files."""
        return Foreseen()

    @abstractmethod
    async def move_in(self, node: Node, host: NewHost, *, key: str, zone: str | None) -> None:
        """Make the other host ready: release, plugins, configuration, keystore and certificates. The node stays here.

        A copy of the node then starts there in a sandbox without network, unless one has done so with the same files.
        Raises DriverError if it does not start, or if Shardlift or the other nodes would refuse its certificates.
        """

    @abstractmethod
    async def follow_move(self, node: Node, host: NewHost, *, key: str) -> tuple[str, ...]:
        """Write the new address into the configuration of all other nodes. Return the diffs."""

    async def follow_return(self, node: Node, host: NewHost, *, key: str) -> None:
        """Undo `follow_move`: the node is on its old host again."""

    async def write_forced(self, forced: ForcedZones, to_zones: Mapping[str, str], *, key: str) -> tuple[str, ...]:
        """Change the forced zones in each file that has them. Return a line for each node where this has failed."""
        return ()

    @abstractmethod
    async def set_enabled(self, node: Node, *, key: str, enabled: bool) -> None:
        """Say whether the node lives at this address from now on, and so starts with this host."""

    @abstractmethod
    async def reboot_problem(self, nodes: Collection[Node]) -> str | None:
        """Return why the hosts of these nodes must not reboot one by one, None if they may."""

    @abstractmethod
    async def reboot(self, node: Node, *, key: str, timeout_s: float) -> None:
        """Reboot the host of the stopped node, once per key, and wait until it is back. The node stays down."""


class Provisioner(Driver):
    """A driver for nodes that Shardlift creates itself. It can add and delete nodes, and swap their data folders."""

    @abstractmethod
    async def allocate(self, count: int, taken: frozenset[str]) -> tuple[tuple[str, int, int], ...]:
        """Return (address, HTTP port, transport port) for each new node. No address is in `taken`."""

    @abstractmethod
    async def create(self, node: Node, image: Image, *, seeds: tuple[Node, ...], heap_mib: int) -> None:
        """Create the node's files: configuration, data, logs, engine link. `seeds` are all nodes of its cluster."""

    @abstractmethod
    async def hand_over(self, source: Node, target: Node, *, key: str) -> bool:
        """Give the data of `source` to `target`. Both are stopped, and `switch` with `fresh_data` has emptied `target`.

        One rename does it, once per key, and leaves `source` with an empty folder. Returns False if an earlier call has
        done it. Raises DriverError while either node runs, or if `switch` has not emptied `target`. If someone has
        started `target` since, its new data also stays on the host until `discard`.
        """

    @abstractmethod
    async def snapshot_folder(self, node: Node) -> str:
        """Return the folder that all nodes of the cluster share for snapshots. Creates it if it is missing."""

    @abstractmethod
    async def delete(self, node: Node) -> None:
        """Stop the node if it runs, and delete all its files."""


class CannotRevertError(DriverError):
    """The old engine is not available, or has failed to start before. No file of the node has changed."""


class Revertible(Driver):
    """A driver that can roll a node back to its old engine."""

    @abstractmethod
    async def revert(self, node: Node, *, key: str) -> str:
        """Stop the node, give it the engine and the files that the backup of this key knows, and start it.

        Return the engine's name and version, such as `opensearch:2.19.4`. Raises CannotRevertError.
        """


class Keeper(Driver):
    """A driver whose hosts can keep all that the old version needs, so that all nodes can return to it together.

    `key` is the id of the upgrade. What it keeps outlives `discard` and `tidy`, and only `free_kept` deletes it. No
    method relies on `Node.image_id` once the release is kept: the database may have the old or the new one.
    """

    @abstractmethod
    async def keep_problems(self, nodes: Collection[Node]) -> Mapping[str, str]:
        """Return why a node's host cannot keep it, by the node's name: no hard links, or no source of the old package.

        Each text has the cause and the remedy. Leaves nothing behind.
        """

    @abstractmethod
    async def keep_release(self, node: Node, *, key: str) -> None:
        """Keep the running package or engine, the plugins, the configuration and the keystore. The node may run.

        Shardlift calls it only before the `switch` of this key. Each call replaces what an earlier one has kept.
        """

    @abstractmethod
    async def keep_data(self, node: Node, *, key: str) -> int:
        """Keep each data folder of the stopped node, inside that folder. Return the bytes of the kept files.

        Lucene's files become hard links, and all others copies. A tree is whole or absent, also after a power cut. Each
        call replaces the trees of an earlier one. Raises DriverError while the node runs, and if the disk is full.
        """

    @abstractmethod
    async def verify_kept(self, node: Node, *, key: str) -> Version | None:
        """Raise DriverError unless release and data are whole and unchanged, and belong to this very node.

        Return the version of the saved release, or None if the host cannot tell.
        """

    async def rehearse_rollback(self, node: Node, *, key: str) -> Rehearsal:
        """Start the old release in a sandbox, with the files that a rollback would restore, and check its certificates.

        The node may be running, and nothing stays on its host. Only a driver with `inspects` has a sandbox.
        """
        return Rehearsal(starts=None, cause="the hosts of this cluster have no sandbox")

    @abstractmethod
    async def data_untouched(self, node: Node, *, key: str) -> bool:
        """Return whether it is certain that no engine has opened or created a shard copy since `keep_data`.

        The node may run. Folders that the new version has only moved count as untouched, and so does a return.
        """

    @abstractmethod
    async def return_to_kept(self, node: Node, *, key: str, attempt: str) -> None:
        """Give the stopped node its kept release and a second tree of its kept data. The kept files stay unchanged.

        It works on a half-upgraded node too. Once an `attempt` is complete, a call with the same one does nothing.
        From its first change on, nothing but `start` starts the engine, also after a reboot. The newer data stays on
        the host until `free_kept`.
        """

    @abstractmethod
    async def free_kept(self, node: Node, *, key: str) -> None:
        """Delete all that the calls above have left for this key. The node may run."""


_Able = TypeVar("_Able", bound=Hosts)


def able(hosts: Hosts, ability: Callable[[], _Able], to: str) -> _Able:
    """Return the hosts as a driver with this ability. Raises DriverError if they lack it. `to`: what needs it."""
    if not isinstance(hosts, cast("type", ability)):  # mypy accepts no abstract class as `type[_Able]`
        raise DriverError(f"Shardlift cannot {to} on the hosts of this cluster", remedy="do it manually on the hosts")
    return cast("_Able", hosts)
