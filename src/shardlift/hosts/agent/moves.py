"""Typed wrappers for the host agent verbs that move a node to another host.

The verbs are implemented in `moves.sh`, `spare.sh` and `settle.sh` under `shell/`.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from shardlift.hosts.agent.node import AgentResponse, NodeAgent
from shardlift.messages.quoting import to_printable

ARCHIVE_PART_BYTES = 2 * 1024**2  # as in shell/moves.sh
Row = Sequence[str]
"""One line of an agent request or response: a name followed by its values."""


@dataclass(frozen=True, slots=True)
class NodeDirectory:
    """A directory that a node uses.

    `kind`: data, repo or other. `mount`, `file_system`: the mount point and type of its file system.
    """

    kind: str
    path: str
    mount: str
    file_system: str
    writable: bool


@dataclass(frozen=True, slots=True)
class Footprint:
    """The resources that a node uses on its current host and requires on a new one.

    `account`: its user, UID, group and GID.
    `owners`: ("user" or "group", name) for the owners of its files and for its supplementary groups.
    `requirements`: required programs and files that are not moved.
    `unreadable_files`: files that the move is not permitted to read.
    `map_count`: vm.max_map_count, unless one of the moved files sets it.
    `certificates`: the real path and the base64 certificate (empty if unknown), by the file name in the settings.
    `files_with_address`: files that contain the host's address.
    """

    account: tuple[str, ...]
    config: str
    directories: tuple[NodeDirectory, ...] = ()
    owners: tuple[tuple[str, str], ...] = ()
    requirements: tuple[str, ...] = ()
    unreadable_files: tuple[str, ...] = ()
    map_count: int = 0
    certificates: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    files_with_address: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PathStatus:
    """The state of a path on a spare host, as seen by the engine's user.

    `deepest_reachable`: the deepest part of the path that the user can reach.
    `state`: writable, readonly, adoptable (read-only until root changes the owner), missing, locked (missing, and
    neither root nor the user may create it), closed (the user cannot enter `deepest_reachable`) or unknown.
    """

    state: str
    deepest_reachable: str
    mount: str = "/"
    file_system: str = ""
    has_entries: bool = False


@dataclass(frozen=True, slots=True)
class SpareHostReport:
    """The state of a spare host before a node moves to it.

    `address`: its address as seen by the other nodes. `engines`: the units of running engines.

    The last four fields hold the results of the survey queries. `certificates`: base64 certificates by path, empty if
    password-protected. `resolved_addresses`: (host name, address) pairs.
    """

    address: str
    names: tuple[str, ...] = ()
    engines: tuple[str, ...] = ()
    packages: tuple[tuple[str, str], ...] = ()
    free_bytes: int = 0
    map_count: int = 0
    paths: Mapping[str, PathStatus] = field(default_factory=dict)
    certificates: Mapping[str, str] = field(default_factory=dict)
    missing_accounts: tuple[tuple[str, str], ...] = ()
    resolved_addresses: frozenset[tuple[str, str]] = frozenset()


@dataclass(frozen=True, slots=True)
class NodeArchive:
    """A tar archive of node files. `kind`: config, plugins, bin, system or linked."""

    kind: str
    name: str
    sha256: str
    size_bytes: int


class MoveAgent(NodeAgent):
    async def fetch_footprint(self, unit: str, queries: Iterable[Row]) -> Footprint:
        """Return the resources that the node requires on a host.

        Each row in `queries` has the form `certificate FILE ADDRESS:PORT` or `mentions ADDRESS`.
        """
        response = AgentResponse(await self._call("footprint", unit, stdin=_encode_rows(queries), timeout_s=300))
        members = (("group", name) for name in response.get_values("member"))
        return Footprint(
            account=tuple(response.get_row("account", 4)),
            config=response.get_value("config"),
            directories=tuple(
                NodeDirectory(a, b, c, d, access == "writable") for a, b, c, d, access in response.get_rows("place")
            ),
            owners=tuple(dict.fromkeys((*((kind, name) for kind, name in response.get_rows("owner")), *members))),
            requirements=response.get_values("needs"),
            unreadable_files=response.get_values("stays"),
            map_count=int(response.get_value("map_count") or 0),
            certificates={file: (path, certificate) for file, path, certificate in response.get_rows("certificate")},
            files_with_address=response.get_values("mentions"),
        )

    async def inspect_spare_host(self, peer: str, data_dir: str, queries: Iterable[Row] = ()) -> SpareHostReport:
        """Inspect a spare host before a node moves to it.

        `data_dir` is the data directory that the node will use. `queries` starts with an "account" row (see
        `Footprint`), followed by "path", "certificate", "user", "group" and "name" rows.
        """
        response = AgentResponse(await self._call("survey", peer, data_dir, stdin=_encode_rows(queries), timeout_s=120))
        return SpareHostReport(
            address=response.get_value("address"),
            names=tuple(filter(None, response.get_row("name", 2))),
            engines=tuple(row[-1] for row in response.get_rows("engine")),
            packages=tuple((name, version) for name, version in response.get_rows("package")),
            free_bytes=int(response.get_value("free").partition(" ")[0] or 0),
            map_count=int(response.get_value("map_count") or 0),
            paths={
                path: PathStatus(a, b, c, d, has == "filled") for path, a, b, c, d, has in response.get_rows("path")
            },
            certificates={path: certificate for path, certificate in response.get_rows("certificate")},  # noqa: C416  (rows are lists)
            missing_accounts=tuple((kind, name) for kind, name in response.get_rows("lacks")),
            resolved_addresses=frozenset((name, address) for name, address in response.get_rows("resolves")),
        )

    async def pack_node_files(self, task_id: str, unit: str) -> tuple[tuple[Row, ...], tuple[NodeArchive, ...]]:
        """Archive the node's files, except for the engine and its data.

        Returns a tuple of the agent's output rows, which are passed to `install_node`, and the created archives.
        """
        output = await self._call("pack", task_id, unit, timeout_s=1800)
        rows = (line.split("\t") for line in output.decode(errors="replace").split("\n") if line)
        archives = tuple(
            NodeArchive(kind, name, sha256, int(size))
            for kind, name, sha256, size in AgentResponse(output).get_rows("piece")
        )
        return tuple(row for row in rows if row[0] != "piece"), archives

    async def read_archive_part(self, task_id: str, unit: str, sha256: str, part: int) -> bytes:
        """Return one part of an archive. Every part except the last has a size of `ARCHIVE_PART_BYTES`."""
        return await self._call("packed", task_id, unit, sha256, str(part), timeout_s=300)

    async def install_node(self, task_id: str, unit: str, package: str, version: str, rows: Iterable[Row]) -> None:
        """Install a staged package and the node's files on a spare host, without starting the engine.

        `rows`: the rows from `pack_node_files`, `piece KIND NAME FILE` for each archive that was uploaded as FILE, and
        `own NAME` for each certificate and key. A certificate or key that already exists on the host is not
        overwritten.
        """
        await self._call(
            "settle", task_id, unit, package, version, stdin=_encode_rows([*rows, ["end"]]), timeout_s=1800
        )

    async def set_enabled(self, task_id: str, unit: str, *, enabled: bool) -> None:
        """Enable or disable the node on this host."""
        await self._call("enabled", task_id, unit, "yes" if enabled else "no")

    async def confirm_data_paths(self, task_id: str, unit: str, node_id: str) -> None:
        """Verify and record the node's data paths. Raises DriverError if they cannot be verified or emptied."""
        await self._call("data-paths", task_id, unit, stdin=node_id.encode(), timeout_s=300)

    async def move_data_aside(self, task_id: str, unit: str) -> None:
        """Move the stopped node's data aside.

        Repeated calls with the same `task_id` have no effect.
        """
        await self._call("empty", task_id, unit, timeout_s=300)

    async def discard_old_data(self, task_id: str, unit: str) -> None:
        """Delete the old data that `move_data_aside` saved under the same `task_id`."""
        await self._call("discard", task_id, unit, timeout_s=1800)


def _encode_rows(rows: Iterable[Row]) -> bytes:
    """Encode rows as tab-separated lines. Values are sanitized so that none is empty or contains a separator."""
    return "".join("\t".join(to_printable(value) or "?" for value in row) + "\n" for row in rows).encode()
