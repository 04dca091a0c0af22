"""The services that systemd stops together with an engine, and that Shardlift starts again.

They are written to the undo log before the stop. They start when their node has rejoined, or when the task ends. After
a crash, the next process that leases the cluster does this. They never start beside a node that is down, because they
would start its engine.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError
from shardlift.hosts.protocol import Driver, Hosts
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import Cluster, Node
from shardlift.model.breakage import Breakage, BreakageKind
from shardlift.store.breakages import update_breakages
from shardlift.store.journal import Journal, SettingChange

UNITS = "units"
"""The kind of their undo log entries. `ours` is the node's name, and `before` has its `StoppedUnits`."""


@dataclass(frozen=True, slots=True)
class StoppedUnits:
    """The units on the host at `address`. In a full-cluster restart, they wait for all nodes."""

    address: str
    names: Sequence[str]
    needs_all_nodes: bool

    @classmethod
    def from_change(cls, change: SettingChange) -> StoppedUnits:
        return cls(**json.loads(change.before or ""))


@dataclass(frozen=True, slots=True)
class DependentUnits:
    """The dependent units of a cluster's nodes, for use while holding the cluster lease."""

    cluster: Cluster
    hosts: Hosts
    engine: Engine
    journal: Journal

    async def record(self, task_id: str, node: Node, *, needs_all_nodes: bool) -> None:
        """Log the units that a stop of the node would take down now. May run twice."""
        running = await self.hosts.list_dependent_units(node) if isinstance(self.hosts, Driver) else ()
        if not running:
            return
        logged = (StoppedUnits.from_change(change) for change in await self._list_changes() if change.ours == node.name)
        known = {name for units in logged if units.address == node.address for name in units.names}
        if names := [name for name in running if name not in known]:
            before = json.dumps(asdict(StoppedUnits(node.address, names, needs_all_nodes)))
            await self.journal.add_change(task_id, UNITS, layer="", key="", before=before, ours=node.name)

    async def start_on_rejoined_node(self, node: Node) -> None:
        """Start the units of a node that is in the cluster. If its host fails, that is left to the end of the task."""
        for change in await self._list_changes():
            if change.ours == node.name:
                await self._start(change, node)

    async def start_all(self) -> tuple[str, ...]:
        """Start the units of all nodes that are up, and return a note about those that have to wait.

        Raises EngineError if the cluster does not report which nodes are up.
        """
        changes = await self._list_changes()
        if not changes:
            return ()
        members = await self.engine.fetch_members()
        nodes = {node.name: node for node in self.cluster.nodes}
        notes = []
        for change in changes:
            node, units = nodes.get(change.ours), StoppedUnits.from_change(change)
            awaited = nodes if units.needs_all_nodes else (change.ours,)
            if node is not None and any(name not in members for name in awaited):
                notes.append(describe_waiting_units(change))
            elif problem := await self._start(change, node):
                notes.append(problem)
        return tuple(notes)

    async def describe_waiting(self) -> tuple[str, ...]:
        return tuple(map(describe_waiting_units, await self._list_changes()))

    async def list_abandoned(self, task_id: str) -> tuple[str, ...]:
        """Return the notes about a task's units that stay stopped, because they failed or their node has moved."""
        return await self.journal.list_change_notes(task_id, UNITS)

    async def _start(self, change: SettingChange, node: Node | None) -> str:
        """Start the units and close their entry. Return a note if that has to be repeated."""
        units = StoppedUnits.from_change(change)
        if node is None or node.address != units.address or not isinstance(self.hosts, Driver):
            note = (
                f"Shardlift did not start {_format_units(units.names, units.address)} again, because the node has left"
            )
        else:
            self.journal.lease.check()
            try:
                failed = await self.hosts.start_dependent_units(node, units.names)
            except DriverError as error:
                return f"Shardlift has not started {_format_units(units.names, node.name)} yet: {error.message}"
            note = _describe_failure(failed, node) if failed else ""
            if found := [
                Breakage(BreakageKind.UNIT, name, change.task_id, _describe_failure([name], node), node.name)
                for name in failed
            ]:
                await update_breakages(self.journal.database, self.cluster.id, found=found)
        await self.journal.mark_change_restored(change.id, note)
        return ""

    async def _list_changes(self) -> list[SettingChange]:
        return [change for change in await self.journal.list_unrestored_changes() if change.kind == UNITS]


def describe_waiting_units(change: SettingChange) -> str:
    units = StoppedUnits.from_change(change)
    when = "all nodes have" if units.needs_all_nodes else "the node has"
    return f"Shardlift starts {_format_units(units.names, change.ours)} again when {when} rejoined"


def _describe_failure(names: Iterable[str], node: Node) -> str:
    return f"{_format_units(names, node.name)} failed to start again"


def _format_units(names: Iterable[str], host: str) -> str:
    return f"{format_names([*map(quote_name, names)])} on {quote_name(host)}"
