"""The trial transcript, and the invariants that are checked before every side effect and at the end.

`paths.invariants` adds those for upgrade paths. `recovery.invariants` adds the rules and exceptions for full-cluster
restarts.
"""

import re
import sqlite3
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from shardlift.model import AWARENESS_ATTRIBUTES, Plan, StepStatus, Task, TaskStatus
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.simulator.entities import SimShardCopy
from shardlift.simulator.world import SimWorld
from trials.canaries import CanaryInvariant
from trials.process import SimulatedProcess
from trials.redundancy import MoveInvariant
from trials.snapshot_ledger import FreshSnapshotInvariant, RepositoryInvariant, SnapshotLedger
from trials.virtual_time import VirtualClock

# For this long after a fault, the cluster may still report its previous state.
_FAULT_DETECTION_S = 12.0
# The time between the last check and SIGTERM. No engine can check and stop a node atomically.
_RACE_WINDOW_S = 0.5
# IDs, which do not depend on the seed.
_RANDOM_ID = re.compile(r"(?<=before-)[0-9a-f]{8}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_LEFT = "has left the cluster"
# The number of master-eligible nodes that must remain when several stop together. If one fails, two are a majority.
_REMAINING_MASTERS_MIN = 3
_RUNNING_TASK = "SELECT 1 FROM task WHERE status = 'RUNNING' AND kind NOT IN ('ROLLING_BACK', 'REJECTING')"
_LINES_MAX = 20_000


@dataclass(slots=True)
class Invariants:
    """The invariant checker and transcript of a trial.

    `violations`: the invariant violations found so far. The first one ends the trial.
    `faulted`: the nodes that a fault has stopped.
    `created`: the creation time of each new index.
    `replaced_masters`: the master nodes that a temporary master substitutes for. Each may be stopped only while three
    other nodes can vote.
    `has_rival`: a task of another state directory is running.
    `is_claimed_by_request`: the claim was last written for a request that has not led to a task.
    """

    world: SimWorld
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
    has_rival: bool = False
    is_claimed_by_request: bool = False
    on_violation: Callable[[], None] = lambda: None
    moves: MoveInvariant = field(init=False)
    canary: CanaryInvariant = field(init=False)
    snapshots: FreshSnapshotInvariant = field(init=False)
    repository: RepositoryInvariant = field(init=False)
    _reader: sqlite3.Connection | None = None

    def __post_init__(self) -> None:
        self.moves = MoveInvariant(self.world, self.report_violation)
        self.canary = CanaryInvariant(self.world, self.report_violation)
        self.snapshots = FreshSnapshotInvariant(SnapshotLedger(self.world), self.report_violation)
        self.repository = RepositoryInvariant(self.world, self.report_violation)

    def log_event(self, line: str) -> None:
        """Add a line to the transcript."""
        if len(self.lines) < _LINES_MAX:
            self.lines.append(f"{self.clock.elapsed_s():9.2f} {_RANDOM_ID.sub('ID', line)}")

    def log_fault(self, line: str) -> None:
        """Log an injected fault and start a grace period of a few seconds.

        Unsafe actions are tolerated during that period, because Shardlift needs time to detect the fault.
        """
        self.fault_at_s = self.clock.elapsed_s()
        self.log_event(f"FAULT {line}")

    def report_violation(self, message: str) -> None:
        self.violations.append(f"at {self.clock.elapsed_s():.2f} s: {message}")
        self.log_event(f"VIOLATION {message}")
        self.on_violation()

    def query_first_row(self, statement: str) -> Any:
        """Run a query on the trial's database and return the first row, or None."""
        return next(iter(self.query_rows(statement)), None)

    def query_rows(self, statement: str) -> list[Any]:
        if self._reader is None:
            self._reader = sqlite3.connect(f"file:{self.database}?mode=ro", uri=True)
        return self._reader.execute(statement).fetchall()

    def record_plan(self, plan: Plan) -> None:
        """Record which nodes the new task may take down at the same time."""
        self.is_claimed_by_request = False
        self.canary.record_plan(plan)
        self.snapshots.record_plan(plan)
        self.batches = tuple(
            frozenset(name for node in batch for name in (node.name, node.spare if node.takes_over else None) if name)
            for batch in plan.batches
        )
        self.replaced_masters = frozenset(node.name for node in plan.nodes if node.has_temporary_master)

    # Checks before and after each side effect

    def check_side_effect(self, process: SimulatedProcess, call: str, where: str) -> None:
        """Check that the process holds the lease and that its next side effect is safe."""
        if CLAIM_PREFIX in where and not self.query_first_row("SELECT 1 FROM task WHERE status = 'RUNNING'"):
            self.is_claimed_by_request |= not where.endswith("=None")
            return  # a request needs no lease for the claim
        self._check_lease_owner(process, call, where)
        if _starts_moves(call, where):
            self.moves.remember_running_moves()
        if call == "host.stop":
            self._check_no_rival(where)
            self._check_node_stop(where)
        if call == "host.discard":
            self._check_data_deletion(where)
        if call == "host.delete" and self.world.list_node_copies(where):
            self.report_violation(f"{where} is deleted with {len(self.world.list_node_copies(where))} copies on it")

    def record_read(self, call: str) -> None:
        """Note a read, for invariants that depend on what Shardlift can know."""

    def record_side_effect(self, call: str, where: str) -> None:
        self.log_event(f"  did {call} {where}".rstrip())
        if call == "host.stop":
            self.snapshots.record_stop()
        self.canary.check()
        self.snapshots.check()
        self.repository.record_side_effect(call, where)
        if _starts_moves(call, where):
            self.moves.check_started_moves()

    def _check_lease_owner(self, process: SimulatedProcess, call: str, where: str) -> None:
        """Check that the process holds the cluster lease (invariant 2)."""
        row = self.query_first_row("SELECT lease_owner FROM cluster")
        owner = row[0] if row else None
        if owner != process.name:
            self.report_violation(f"{process.name} does {call} {where}, but {owner} holds the lease")

    def _check_no_rival(self, name: str) -> None:
        """Check that no task runs beside that of another state directory, except a recovery (invariant 2)."""
        if self.has_rival and self.query_first_row(_RUNNING_TASK):
            self.report_violation(f"{name} is stopped while another state directory runs a task")

    def _check_node_stop(self, name: str) -> None:
        """Check that stopping a node leaves a started copy of every shard and a voting majority (invariant 1)."""
        now_s = self.clock.elapsed_s()
        if now_s - self.fault_at_s < _FAULT_DETECTION_S or now_s - self.left_at_s < _RACE_WINDOW_S:
            return
        world = self.world
        sole_copies = sorted(
            {
                f"{c.index}[{c.shard}]"
                for c in world.list_node_copies(name)
                if c.is_active
                and not has_other_active_copy(world, c, name)
                and now_s - self.created.get(c.index, -1e9) >= _RACE_WINDOW_S
            }
        )
        if sole_copies:
            self.report_violation(f"{name} is stopped with the only started copy of {', '.join(sole_copies[:5])}")
        together = next((batch for batch in self.batches if name in batch), frozenset({name}))
        down = sorted(node.name for node in world.nodes.values() if not node.up and node.name not in together)
        # An empty spare node holds no copy that another missing node could need. Its vote is checked below.
        emptied = world.nodes[name].extra and not world.list_node_copies(name)
        if down and not emptied:
            self.report_violation(f"{name} is stopped while {', '.join(down)} is down")
        slow = sorted(other for other in world.ailments.slow - together if world.nodes[other].up)
        if slow and not emptied and world.nodes[name].is_active_member:
            self.report_violation(f"{name} is stopped while {', '.join(slow)} does not respond")
        self._check_quorum(name, together)

    def _check_quorum(self, name: str, together: frozenset[str]) -> None:
        """Check that the cluster keeps a quorum when all nodes in the batch stop together.

        If the batch contains several master-eligible nodes, three other master-eligible nodes must remain.
        """
        world = self.world
        if not world.has_quorum_without(together):
            self.report_violation(f"{name} is stopped, and the other nodes have no majority")
        eligible = {node.name for node in world.nodes.values() if node.is_master_eligible}
        remaining = [other for other in sorted(eligible - together) if world.nodes[other].is_active_member]
        if name in eligible and len(eligible & together) > 1 and len(remaining) < _REMAINING_MASTERS_MIN:
            stopping = ", ".join(sorted(eligible & together))
            self.report_violation(
                f"{stopping} stop together, and only {', '.join(remaining) or 'no other node'} can be elected"
            )
        if name in self.replaced_masters and len(remaining) < _REMAINING_MASTERS_MIN:
            self.report_violation(
                f"{name} is stopped without a temporary master; these vote: {', '.join(remaining) or 'none'}"
            )
        node = world.nodes[name]
        if node.extra and (node.node_id in world.voters or world.elected == name):
            self.report_violation(f"the extra node {name} is stopped while it votes or is the elected master")

    def _check_data_deletion(self, name: str) -> None:
        """Check that a node's old data does not hold the only copy of an acknowledged write."""
        lost = self.world.count_lost_writes(without=name)
        if lost:
            self.report_violation(
                f"the old data of {name} is deleted while acknowledged writes are missing: {format_lost_writes(lost)}"
            )

    # Event handling

    def handle_event(self, line: str) -> None:
        self.log_event(line)
        if line.endswith(_LEFT):
            self.left_at_s = self.clock.elapsed_s()
            self.moves.record_departure()
        self.moves.check_running_moves()
        self.canary.check()
        self.snapshots.check()
        self.repository.check()

    # Final checks

    def check_final_state(self, task: Task) -> None:
        """Check everything that must hold once the task has ended and cleanup is complete."""
        world = self.world
        lost = world.count_lost_writes()
        if lost:
            self.report_violation(f"acknowledged writes are lost: {format_lost_writes(lost)}")
        if task.status is TaskStatus.RUNNING:
            self.report_violation(f"the task has not ended, and waits for: {task.blocked_by or 'nothing'}")
            return
        awareness_enabled = task.plan.aware and task.status is TaskStatus.SUCCESS
        if awareness_enabled and world.persistent.get(AWARENESS_ATTRIBUTES) == world.zone_attribute:
            self.expected["persistent", AWARENESS_ATTRIBUTES] = world.zone_attribute
        self._check_settings_restored()
        extra = [node for node in world.nodes.values() if node.extra]
        spares = [node.name for node in extra]
        # At most one spare node for copies, and one temporary master.
        too_many = len(extra) > len({node.is_data_node for node in extra})
        if too_many or (spares and task.status is TaskStatus.SUCCESS):
            self.report_violation(f"the task is {task.status}, and spare nodes are left: {', '.join(spares)}")
        if task.status is TaskStatus.SUCCESS:
            self._check_successful_task(task)
        elif not task.fail_message:
            self.report_violation(f"the task is {task.status} without a reason")
        if task.aborting and not any(row.status is StepStatus.FAILED for row in task.steps):
            self._check_nodes_running()

    def _check_nodes_running(self) -> None:
        """Check that no node is down after an abort, except those that a fault stopped."""
        down = {node.name for node in self.world.nodes.values() if node.pid is None} - self.faulted
        if down:
            self.report_violation(f"the task was aborted and leaves {', '.join(sorted(down))} down")

    def _check_settings_restored(self) -> None:
        world = self.world
        actual = {("persistent", key): value for key, value in world.persistent.items()}
        actual |= {("transient", key): value for key, value in world.transient.items()}
        for key in sorted({*actual, *self.expected}):
            if self.is_claimed_by_request and key[1].startswith(CLAIM_PREFIX):
                continue  # a request that is killed or cut off cannot withdraw its claim, as the manual says
            if actual.get(key) != self.expected.get(key):
                self.report_violation(
                    f"{key[0]} {key[1]} is {actual.get(key)!r} at the end, not {self.expected.get(key)!r}"
                )
        if world.voting_excluded:
            self.report_violation(f"voting exclusions are left: {sorted(world.voting_excluded)}")

    def _check_successful_task(self, task: Task) -> None:
        versions = Counter(str(node.version) for node in self.world.nodes.values())
        if set(versions) != {self.target}:
            self.report_violation(f"the task is a success, but the nodes run {dict(versions)}")
        down = sorted(node.name for node in self.world.nodes.values() if not node.up)
        if set(down) - self.faulted:
            self.report_violation(f"the task is a success, but {', '.join(down)} is down")
        zones = {node.name: node.to_zone for node in task.plan.nodes if node.to_zone is not None}
        elsewhere = sorted(name for name, zone in zones.items() if self.world.nodes[name].zone != zone)
        if elsewhere:
            self.report_violation(f"the task is a success, but {', '.join(elsewhere)} is in another zone than planned")
        if task.completed != task.total:
            self.report_violation("the task is a success, but not all nodes are completed")


def _starts_moves(call: str, where: str) -> bool:
    return call == "move" or (".exclude." in where and not where.endswith("=None"))


def has_other_active_copy(world: SimWorld, copy: SimShardCopy, name: str) -> bool:
    """Return whether another node serves a copy of the same shard."""
    return any(other.is_active and other.node != name for other in world.get_shard_copies(copy.group))


def format_lost_writes(lost: dict[tuple[str, int], int]) -> str:
    named = [f"{count} of {index}[{shard}]" for (index, shard), count in sorted(lost.items())]
    return ", ".join(named[:5])
