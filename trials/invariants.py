"""Checks the invariants before every effect and at the end of a trial, and writes its transcript.

`paths.invariants` adds those of several hops. `way_back.invariants` adds the exceptions and rules of a downtime.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from shardlift.model import AWARE_OF, Plan, StepStatus, Task, TaskStatus
from shardlift.simulator.parts import Copy
from shardlift.simulator.world import World
from trials.process import Process
from trials.time import VirtualClock

# For so long after a fault, the cluster may still report the state before it.
_UNKNOWABLE_S = 12.0
# The time between the last check and SIGTERM. No engine can stop a node only if nothing has changed since.
_JUST_NOW_S = 0.5
_LEFT = "has left the cluster"
# How many master-eligible nodes must stay when several stop together. One of them may fail, and two are a majority.
_STAY_MIN = 3
_LINES_MAX = 20_000


@dataclass(slots=True)
class Invariants:
    """`violations`: a trial ends at the first. `faulted`: nodes that a fault stopped. `created`: when, by new index.

    `replaced_masters`: masters that a temporary master replaces. Each may stop only while three others vote.
    """

    world: World
    clock: VirtualClock
    database: Path
    target: str
    lines: list[str] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    fault_at_s: float = -1e9
    left_at_s: float = -1e9
    faulted: set[str] = field(default_factory=set)
    created: dict[str, float] = field(default_factory=dict)
    batches: tuple[frozenset[str], ...] = ()
    replaced_masters: frozenset[str] = frozenset()
    expected: dict[tuple[str, str], str] = field(default_factory=dict)
    on_violation: Callable[[], None] = lambda: None
    _reader: sqlite3.Connection | None = None

    def note(self, line: str) -> None:
        """Add a line to the transcript."""
        if len(self.lines) < _LINES_MAX:
            self.lines.append(f"{self.clock.elapsed_s():9.2f} {line}")

    def fault(self, line: str) -> None:
        """Log a fault, and forgive unsafe effects in the next seconds, because Shardlift cannot know of it yet."""
        self.fault_at_s = self.clock.elapsed_s()
        self.note(f"FAULT {line}")

    def violated(self, what: str) -> None:
        self.violations.append(f"at {self.clock.elapsed_s():.2f} s: {what}")
        self.note(f"VIOLATION {what}")
        self.on_violation()

    def stored(self, statement: str) -> Any:
        """Return the first row that the database has at this moment, None if there is none."""
        if self._reader is None:
            self._reader = sqlite3.connect(f"file:{self.database}?mode=ro", uri=True)
        return next(iter(self._reader.execute(statement).fetchall()), None)

    def planned(self, plan: Plan) -> None:
        """Learn which nodes of the new task may be away together."""
        self.batches = tuple(
            frozenset(name for node in batch for name in (node.name, node.spare if node.takes_over else None) if name)
            for batch in plan.batches
        )
        self.replaced_masters = frozenset(node.name for node in plan.nodes if node.has_temporary_master)

    # before and after each effect

    def effect(self, process: Process, call: str, where: str) -> None:
        """Check that the process holds the lease, and that the effect is safe now."""
        self._only_actor(process, call, where)
        if call == "host.stop":
            self._may_stop(where)
        if call == "host.discard":
            self._may_discard(where)
        if call == "host.delete" and self.world.copies_on(where):
            self.violated(f"{where} is deleted with {len(self.world.copies_on(where))} copies on it")

    def done(self, call: str, where: str) -> None:
        self.note(f"  did {call} {where}".rstrip())

    def _only_actor(self, process: Process, call: str, where: str) -> None:
        """Invariant 2: the process holds the cluster lease."""
        row = self.stored("SELECT lease_owner FROM cluster")
        owner = row[0] if row else None
        if owner != process.name:
            self.violated(f"{process.name} does {call} {where}, but {owner} holds the lease")

    def _may_stop(self, name: str) -> None:
        """Invariant 1: every shard keeps a started copy, and the other nodes keep a majority of votes."""
        now_s = self.clock.elapsed_s()
        if now_s - self.fault_at_s < _UNKNOWABLE_S or now_s - self.left_at_s < _JUST_NOW_S:
            return
        world = self.world
        alone = sorted(
            {
                f"{c.index}[{c.shard}]"
                for c in world.copies_on(name)
                if c.serving and not others(world, c, name) and now_s - self.created.get(c.index, -1e9) >= _JUST_NOW_S
            }
        )
        if alone:
            self.violated(f"{name} is stopped with the only started copy of {', '.join(alone[:5])}")
        together = next((batch for batch in self.batches if name in batch), frozenset({name}))
        down = sorted(node.name for node in world.nodes.values() if not node.up and node.name not in together)
        # An empty spare node holds no copy that another missing node could need. Its vote is checked below.
        emptied = world.nodes[name].extra and not world.copies_on(name)
        if down and not emptied:
            self.violated(f"{name} is stopped while {', '.join(down)} is down")
        self._votes_stay(name, together)

    def _votes_stay(self, name: str, together: frozenset[str]) -> None:
        """Count no votes of the whole batch, because its nodes stop at the same moment.

        If several master-eligible nodes stop together, three others must stay.
        """
        world = self.world
        if not world.quorum_without(together):
            self.violated(f"{name} is stopped, and the other nodes have no majority")
        eligible = {node.name for node in world.nodes.values() if node.eligible}
        staying = [one for one in sorted(eligible - together) if world.nodes[one].working]
        if name in eligible and len(eligible & together) > 1 and len(staying) < _STAY_MIN:
            going = ", ".join(sorted(eligible & together))
            self.violated(f"{going} stop together, and only {', '.join(staying) or 'no other node'} can be elected")
        if name in self.replaced_masters and len(staying) < _STAY_MIN:
            self.violated(f"{name} is stopped without a temporary master; these vote: {', '.join(staying) or 'none'}")
        node = world.nodes[name]
        if node.extra and (node.node_id in world.voters or world.elected == name):
            self.violated(f"the extra node {name} is stopped while it votes or is the elected master")

    def _may_discard(self, name: str) -> None:
        """Allow deletion of the old data only if no acknowledged write is in it alone."""
        lost = self.world.lost(without=name)
        if lost:
            self.violated(f"the old data of {name} is deleted while acknowledged writes are missing: {some(lost)}")

    # after each event

    def after_event(self, line: str) -> None:
        self.note(line)
        if line.endswith(_LEFT):
            self.left_at_s = self.clock.elapsed_s()

    # at the end

    def judge(self, task: Task) -> None:
        """Check everything that must hold once the task has ended and all clean-up is done."""
        world = self.world
        lost = world.lost()
        if lost:
            self.violated(f"acknowledged writes are lost: {some(lost)}")
        if task.status is TaskStatus.RUNNING:
            self.violated(f"the task has not ended, and waits for: {task.blocked_by or 'nothing'}")
            return
        turned = task.plan.aware and task.status is TaskStatus.SUCCESS
        if turned and world.persistent.get(AWARE_OF) == world.zone_attribute:
            self.expected["persistent", AWARE_OF] = world.zone_attribute
        self._settings_as_expected()
        extra = [node for node in world.nodes.values() if node.extra]
        spares = [node.name for node in extra]
        # At most one spare node for copies, and one temporary master.
        too_many = len(extra) > len({node.holds_data for node in extra})
        if too_many or (spares and task.status is TaskStatus.SUCCESS):
            self.violated(f"the task is {task.status}, and spare nodes are left: {', '.join(spares)}")
        if task.status is TaskStatus.SUCCESS:
            self._success(task)
        elif not task.fail_message:
            self.violated(f"the task is {task.status} without a reason")
        if task.aborting and not any(row.status is StepStatus.FAILED for row in task.steps):
            self._none_left_down()

    def _none_left_down(self) -> None:
        """After an abort, no node may be down, except those that a fault stopped."""
        down = {node.name for node in self.world.nodes.values() if node.pid is None} - self.faulted
        if down:
            self.violated(f"the task was aborted and leaves {', '.join(sorted(down))} down")

    def _settings_as_expected(self) -> None:
        world = self.world
        found = {("persistent", key): value for key, value in world.persistent.items()}
        found |= {("transient", key): value for key, value in world.transient.items()}
        for key in sorted({*found, *self.expected}):
            if found.get(key) != self.expected.get(key):
                self.violated(f"{key[0]} {key[1]} is {found.get(key)!r} at the end, not {self.expected.get(key)!r}")
        if world.voting_excluded:
            self.violated(f"voting exclusions are left: {sorted(world.voting_excluded)}")

    def _success(self, task: Task) -> None:
        versions = Counter(str(node.version) for node in self.world.nodes.values())
        if set(versions) != {self.target}:
            self.violated(f"the task is a success, but the nodes run {dict(versions)}")
        down = sorted(node.name for node in self.world.nodes.values() if not node.up)
        if set(down) - self.faulted:
            self.violated(f"the task is a success, but {', '.join(down)} is down")
        zones = {node.name: node.to_zone for node in task.plan.nodes if node.to_zone is not None}
        elsewhere = sorted(name for name, zone in zones.items() if self.world.nodes[name].zone != zone)
        if elsewhere:
            self.violated(f"the task is a success, but {', '.join(elsewhere)} is in another zone than planned")
        if task.completed != task.total:
            self.violated("the task is a success, but not all nodes are completed")


def others(world: World, copy: Copy, name: str) -> bool:
    """Whether another node serves a copy of the same shard."""
    return any(other.serving and other.node != name for other in world.group(copy.group))


def some(lost: dict[tuple[str, int], int]) -> str:
    named = [f"{count} of {index}[{shard}]" for (index, shard), count in sorted(lost.items())]
    return ", ".join(named[:5])
