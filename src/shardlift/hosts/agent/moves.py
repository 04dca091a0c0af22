"""Typed calls of the verbs of the host agent that move a node to another host.

The verbs are in `moves.sh`, `spare.sh` and `settle.sh` of `shell/`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from shardlift.hosts.agent.node import Answer, NodeAgent
from shardlift.text.printed import printable

PIECE_BYTES = 2 * 1024**2  # as in shell/moves.sh
Row = Sequence[str]
"""A line of a question or an answer: its name, and its values."""


@dataclass(frozen=True, slots=True)
class Place:
    """A folder of a node. `kind`: data, repo or other. `mount` and `system`: where and what its file system is."""

    kind: str
    path: str
    mount: str
    system: str
    writable: bool


@dataclass(frozen=True, slots=True)
class Footprint:
    """What a node has on its host, and needs of another one.

    `account`: its user, uid, group and gid. `owners`: ("user" or "group", name) of its files, and its other groups.
    `needs`: programs and files that do not move with it. `stays`: its files that nobody may read for the move.
    `map_count`: vm.max_map_count, unless a file that moves sets it. `certificates`: by the name in the settings, the
    real path and the certificate in base64, which is empty if unknown. `mentions`: files that name the host's address.
    """

    account: tuple[str, ...]
    config: str
    places: tuple[Place, ...] = ()
    owners: tuple[tuple[str, str], ...] = ()
    needs: tuple[str, ...] = ()
    stays: tuple[str, ...] = ()
    map_count: int = 0
    certificates: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    mentions: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PathSeen:
    """What the engine's user will find at a path of a spare host. `last`: the last part of it that this user reaches.

    `state`: writable; readonly; adoptable, which is readonly until root gives it away; missing; locked, which is
    missing where neither root nor this user may create it; closed, if the user cannot enter `last`; or unknown.
    """

    state: str
    last: str
    mount: str = "/"
    system: str = ""
    filled: bool = False


@dataclass(frozen=True, slots=True)
class SpareSeen:
    """A host before a node moves there. `address`: as the other nodes see it. `engines`: units of those that run.

    The last four answer the questions of `survey`. `certificates`: in base64 by path, empty if it needs a password.
    `resolves`: names with each of their addresses.
    """

    address: str
    names: tuple[str, ...] = ()
    engines: tuple[str, ...] = ()
    packages: tuple[tuple[str, str], ...] = ()
    free_bytes: int = 0
    map_count: int = 0
    paths: Mapping[str, PathSeen] = field(default_factory=dict)
    certificates: Mapping[str, str] = field(default_factory=dict)
    lacks: tuple[tuple[str, str], ...] = ()
    resolves: frozenset[tuple[str, str]] = frozenset()


@dataclass(frozen=True, slots=True)
class Piece:
    """A tar archive with files of a node. `kind`: config, plugins, bin, system or linked."""

    kind: str
    name: str
    sha256: str
    size_bytes: int


class MoveAgent(NodeAgent):
    async def footprint(self, unit: str, questions: Iterable[Row]) -> Footprint:
        """Return what the node needs of a host. Questions: `certificate FILE ADDRESS:PORT` and `mentions ADDRESS`."""
        answer = Answer(await self._call("footprint", unit, stdin=_lines(questions), timeout_s=300))
        members = (("group", name) for name in answer.texts("member"))
        return Footprint(
            account=tuple(answer.row("account", 4)),
            config=answer.text("config"),
            places=tuple(Place(a, b, c, d, rights == "writable") for a, b, c, d, rights in answer.rows("place")),
            owners=tuple(dict.fromkeys((*((kind, name) for kind, name in answer.rows("owner")), *members))),
            needs=answer.texts("needs"),
            stays=answer.texts("stays"),
            map_count=int(answer.text("map_count") or 0),
            certificates={file: (path, found) for file, path, found in answer.rows("certificate")},
            mentions=answer.texts("mentions"),
        )

    async def survey(self, peer: str, folder: str, questions: Iterable[Row] = ()) -> SpareSeen:
        """Return what a spare host has. `folder`: where the data of the node will be.

        Questions: `account` as in a footprint, and then `path`, `certificate`, `user`, `group` and `name`.
        """
        answer = Answer(await self._call("survey", peer, folder, stdin=_lines(questions), timeout_s=120))
        return SpareSeen(
            address=answer.text("address"),
            names=tuple(filter(None, answer.row("name", 2))),
            engines=tuple(row[-1] for row in answer.rows("engine")),
            packages=tuple((name, version) for name, version in answer.rows("package")),
            free_bytes=int(answer.text("free").partition(" ")[0] or 0),
            map_count=int(answer.text("map_count") or 0),
            paths={path: PathSeen(a, b, c, d, has == "filled") for path, a, b, c, d, has in answer.rows("path")},
            certificates={path: found for path, found in answer.rows("certificate")},  # noqa: C416  (rows are lists)
            lacks=tuple((kind, name) for kind, name in answer.rows("lacks")),
            resolves=frozenset((name, address) for name, address in answer.rows("resolves")),
        )

    async def pack(self, key: str, unit: str) -> tuple[tuple[Row, ...], tuple[Piece, ...]]:
        """Return what makes the node, besides engine and data: the lines that `settle` needs, and the pieces."""
        printed = await self._call("pack", key, unit, timeout_s=1800)
        rows = (line.split("\t") for line in printed.decode(errors="replace").split("\n") if line)
        pieces = tuple(
            Piece(kind, name, sha256, int(size)) for kind, name, sha256, size in Answer(printed).rows("piece")
        )
        return tuple(row for row in rows if row[0] != "piece"), pieces

    async def packed(self, key: str, unit: str, sha256: str, part: int) -> bytes:
        """Return this part of a piece: PIECE_BYTES, or fewer for the last one."""
        return await self._call("packed", key, unit, sha256, str(part), timeout_s=300)

    async def settle(self, key: str, unit: str, package: str, version: str, rows: Iterable[Row]) -> None:
        """Install a staged package on a spare host, with the node's files. The engine stays down.

        `rows`: those of `pack`, `piece KIND NAME FILE` for each piece that the host has received as FILE, and
        `own NAME` for each certificate and key. If the host has a file of its own there, that one stays.
        """
        await self._call("settle", key, unit, package, version, stdin=_lines([*rows, ["end"]]), timeout_s=1800)

    async def set_enabled(self, key: str, unit: str, *, enabled: bool) -> None:
        """Say whether the node lives on this host from now on."""
        await self._call("enabled", key, unit, "yes" if enabled else "no")

    async def confirm_data_paths(self, key: str, unit: str, node_id: str) -> None:
        """Prove and store the node's data paths. Raises DriverError without proof, or if they cannot be emptied."""
        await self._call("data-paths", key, unit, stdin=node_id.encode(), timeout_s=300)

    async def empty(self, key: str, unit: str) -> None:
        """Put the data of the stopped node aside, once per key."""
        await self._call("empty", key, unit, timeout_s=300)

    async def discard(self, key: str, unit: str) -> None:
        """Delete what `empty` has put aside."""
        await self._call("discard", key, unit, timeout_s=1800)


def _lines(rows: Iterable[Row]) -> bytes:
    """Return the rows for the agent. No value can become a second value or line, and none is empty."""
    return "".join("\t".join(printable(value) or "?" for value in row) + "\n" for row in rows).encode()
