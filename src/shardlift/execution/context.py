"""Contexts, results and exceptions shared by the executor and its sub-steps."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import asdict, dataclass, field, replace

from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.errors import ShardliftError
from shardlift.execution.claims import ClusterClaim
from shardlift.execution.dependent_units import DependentUnits
from shardlift.execution.load_balancer import ClusterLoadBalancer
from shardlift.execution.program_output import StepOutput
from shardlift.execution.requested_snapshots import RequestedSnapshots
from shardlift.execution.task_snapshots import TaskSnapshots
from shardlift.execution.undo_log import UndoLog
from shardlift.hosts.guards import Check, StopGuard
from shardlift.hosts.protocol import Driver, Hosts, MachineDriver, Provisioner, RollbackDriver, require_capability
from shardlift.messages.remedy import get_commands
from shardlift.model import (
    Cluster,
    Finding,
    Image,
    NewHost,
    Node,
    NodePlan,
    Observation,
    Policy,
    Strategy,
    SubStep,
    Task,
    Wait,
)
from shardlift.model.observation import LARGE_CLUSTER_NODES
from shardlift.model.rule_options import RuleOptions
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.store.journal import Journal, TaskControlState
from shardlift.store.program_outputs import ProgramOutputStore
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import Deadline

_MIN_POLL_INTERVAL_S = 0.1
_MAX_POLL_INTERVAL_S = 2.0
# Poll often during a boot: the whole task is waiting, and a refused connection costs the node nothing.
BOOT_POLL_INTERVAL_S = 0.2


class StepFailedError(ShardliftError):
    """Raised when a sub-step cannot complete, which fails the task. `findings` holds the blocking rule results."""

    code = "step_failed"

    def __init__(
        self,
        message: str,
        *,
        evidence: Mapping[str, object] | None = None,
        findings: tuple[Finding, ...] = (),
        remedy: str | None = None,
    ) -> None:
        super().__init__(message, remedy=remedy)
        self.evidence = dict(evidence or {})
        self.findings = findings


class NewExecutorNeededError(Exception):
    """Raised when the task must continue with a new executor.

    This happens when a node's address, the credentials or the gates have changed.
    """


class AbortedError(ShardliftError):
    """Raised when a sub-step detects an abort request at a point where the task can safely end."""

    code = "aborted"


class RejectedError(ShardliftError):
    """Raised when an operator rejects a canary that is waiting for approval."""

    code = "rejected"


class SuspendedError(ShardliftError):
    """Raised to suspend the task at a point where no node is half-upgraded.

    If `pause` is true, the task's policy requires it to stay paused until an operator resumes it.
    """

    code = "suspended"

    def __init__(self, wait: Wait, *, pause: bool = False) -> None:
        super().__init__(str(wait))
        self.wait = wait
        self.pause = pause


@dataclass(frozen=True, slots=True)
class StepResult:
    """The result of a successful sub-step: a one-sentence description and JSON-serializable evidence."""

    desc: str
    evidence: Mapping[str, object] = field(default_factory=dict)


ONLY_RESTARTED = StepResult("Not needed: the node is only restarted.")
_FROM_LOG = {"log", "cause", "jvm_option"}  # evidence that is too long for the message, or already part of it


def build_failure_report(error: ShardliftError, extra: Mapping[str, object]) -> tuple[str, dict[str, object]]:
    """Return the description and evidence of a failed sub-step, including any extra evidence given."""
    evidence: dict[str, object] = {**extra, "error": error.message}
    parts = [error.message]
    if isinstance(error, StepFailedError):
        evidence |= error.evidence
        evidence["findings"] = [finding.as_dict() for finding in error.findings]
        parts += [str(finding) for finding in error.findings]
        parts += [f"{key}: {value}" for key, value in error.evidence.items() if key not in _FROM_LOG]
    if error.remedy:
        evidence |= {"remedy": error.remedy, "commands": list(get_commands(error.remedy))}
        parts.append(f"remedy: {error.remedy}")
    return "; ".join(parts), evidence


@dataclass(frozen=True, slots=True)
class ClusterContext:
    """Everything that the executor needs to operate on a cluster while it holds the cluster lease.

    `with_node_address`: returns the cluster with the named node at the given address, on either its new or its old
    host.
    `get_image`: returns the release with the given image ID.
    `read_host_command`: returns a policy's host command with its secret arguments.
    `repeat_check`: returns the findings that would block a task after its snapshot.
    """

    journal: Journal
    cluster: Cluster
    image: Image
    engine: Engine
    hosts: Hosts
    load_balancer: ClusterLoadBalancer
    settings: Settings
    clock: Clock
    with_node_address: Callable[[Cluster, str, str, NewHost | None], Cluster]
    get_image: Callable[[str], Image]
    read_host_command: Callable[[Policy], Awaitable[tuple[str, ...]]]
    outputs: ProgramOutputStore
    claim: ClusterClaim
    snapshots: RequestedSnapshots
    repeat_check: Callable[[Task], Awaitable[tuple[Finding, ...]]]

    @property
    def dependent_units(self) -> DependentUnits:
        return DependentUnits(self.cluster, self.hosts, self.engine, self.journal)


async def _skip_rate_adjustment(_moving: bool) -> None:
    return None


@dataclass(frozen=True, slots=True)
class StepContext:
    """The state and callbacks available to a sub-step for one node of a task.

    `get_evidence`: returns the evidence of an earlier sub-step of this node.
    `report`: records the progress of the running sub-step.
    `control`: returns the current operator requests for the task.
    `check_lease`: raises FencedError if the lease is lost. Call it before each change to the cluster or a host.
    `relocate`: records the node's new address.
    `count_recoveries`: updates the task's statistics with the recoveries of a node's indices, or of all.
    `wait_for_access`, `record_join`: see `AccessWait`.
    `output`: where to put what the owner's programs print. It must not be in a message or in the evidence.
    `also_down`: other nodes that are down at the same time, such as the rest of the batch.
    `host_command_progress`: a host command that may still be running; see `get_host_command_progress`.
    `approval_wait`: the approval wait that an earlier process recorded in this sub-step.
    `upgraded_batches`: the names of the nodes that this task has upgraded, by batch.
    `starts_first`: the nodes that must start before the others in a full-cluster restart.
    `is_restart`: the task only restarts nodes.
    `has_policies`: the check found indices that a lifecycle policy may manage.
    `rejected_task_id`: for a rejection, the ID of the upgrade whose canary is reverted.
    `waits_for_absent_nodes`: false during the cleanup after a task, which must not depend on a node that is down.
    `adjust_rate`: call it on every poll during relocations, passing whether any copies are moving.
    `stop_guard`: the checks on which the stop in this sub-step relies, if any.
    """

    task_id: str
    cluster: Cluster
    node: Node
    plan: NodePlan
    strategy: Strategy
    rule_options: RuleOptions
    image: Image
    settings: Settings
    clock: Clock
    engine: Engine
    hosts: Hosts
    undo_log: UndoLog
    load_balancer: ClusterLoadBalancer
    dependent_units: DependentUnits
    get_evidence: Callable[[SubStep], Mapping[str, object]]
    report: Callable[[Mapping[str, object]], Awaitable[None]]
    count_recoveries: Callable[[str | None], Awaitable[None]]
    control: Callable[[], Awaitable[TaskControlState]]
    check_lease: Callable[[], None]
    relocate: Callable[[str], Awaitable[None]]
    wait_for_access: Callable[[], Awaitable[None]]
    record_join: Callable[[], None]
    read_host_command: Callable[[Policy], Awaitable[tuple[str, ...]]]
    output: StepOutput
    snapshots: TaskSnapshots
    policy: Policy = field(default_factory=Policy)
    also_down: frozenset[str] = frozenset()
    host_command_progress: Mapping[str, object] = field(default_factory=dict)
    approval_wait: Wait | None = None
    upgraded_batches: tuple[frozenset[str], ...] = ()
    starts_first: tuple[str, ...] = ()
    is_restart: bool = False
    has_policies: bool = False
    rejected_task_id: str | None = None
    waits_for_absent_nodes: bool = True
    adjust_rate: Callable[[bool], Awaitable[None]] = _skip_rate_adjustment
    stop_guard: StopGuard | None = None

    @property
    def inherited_progress(self) -> Mapping[str, object]:
        """The progress data carried over from an interrupted attempt at this sub-step.

        If the canary was waiting for approval, that status is preserved so that an operator can still reject it at any
        time.
        """
        return self.host_command_progress if self.approval_wait is None else self.approval_wait.as_progress()

    @property
    def is_large_cluster(self) -> bool:
        return len(self.cluster.nodes) >= LARGE_CLUSTER_NODES

    @property
    def driver(self) -> Driver:
        """The driver for operations on the hosts.

        Its capabilities are checked on every access, because the cluster may have been adopted again since the task was
        accepted.
        """
        return require_capability(self.hosts, Driver, "work")

    @property
    def machine_driver(self) -> MachineDriver:
        return require_capability(self.hosts, MachineDriver, "reboot or move nodes")

    @property
    def provisioner(self) -> Provisioner:
        return require_capability(self.hosts, Provisioner, "add nodes")

    @property
    def rollback_driver(self) -> RollbackDriver:
        return require_capability(self.hosts, RollbackDriver, "save rollback data")

    @property
    def target_zone(self) -> str:
        """The node's zone after the upgrade."""
        return self.plan.to_zone or self.node.zone

    @property
    def down_nodes(self) -> frozenset[str]:
        """The names of all nodes that are down at the same time, including this one."""
        return self.also_down | {self.node.name}

    @property
    def needs_replacement(self) -> bool:
        """Whether the node's image, zone or data changes. Otherwise it is only restarted."""
        changed = self.plan.fresh_data or self.target_zone != self.node.zone or self.node.image_id != self.image.id
        return changed and not self.is_restart

    def get_upgraded_nodes(self, observation: Observation) -> frozenset[str]:
        """Return the names of the nodes that this task or an earlier one has upgraded.

        These nodes will not be evacuated again. Regular nodes are recognized by their image. Spare nodes are not in the
        stored node list, so they are recognized by their version.
        """
        images = {node.name: node.image_id for node in self.cluster.nodes}
        target = self.image.engine, self.image.version
        running = frozenset(
            member.name
            for member in observation.nodes
            if (member.engine, member.version) == target and images.get(member.name, self.image.id) == self.image.id
        )
        before = frozenset(name for batch in self.upgraded_batches for name in batch)
        return (before | (running if len(running) < len(observation.nodes) else frozenset())) - self.down_nodes

    async def build_rule_input(self, observation: Observation) -> RuleInput:
        own_exclusions = await self.undo_log.load_own_exclusions()
        return RuleInput(
            **asdict(self.rule_options),
            observation=observation,
            cluster=self.cluster,
            image=self.image,
            strategy=self.strategy,
            node=self.node,
            own_exclusions=own_exclusions,
        )

    def with_stop_guard(self, check: Check, checked_s: float | None = None) -> StepContext:
        """Return a context whose stop repeats the check if it is delayed or resent."""
        return replace(self, stop_guard=StopGuard(check, self.clock, checked_s))

    async def raise_if_aborted(self, when: str) -> None:
        """Raise AbortedError if an abort was requested. Call this only where the task can safely end."""
        if (await self.control()).aborting:
            raise AbortedError(f"an operator aborted the task {when}")

    async def poll_until_timeout(
        self, timeout_s: float | Deadline, *, pause_last_s: float = _MAX_POLL_INTERVAL_S
    ) -> AsyncIterator[float]:
        """Yield the remaining seconds for each iteration of a polling loop.

        Use this to wait for an event that sends no notification, and break out of the loop once it has happened. The
        delay between iterations grows up to `pause_last_s` seconds.

        The last iteration starts after the deadline and yields 0. The caller must still check for the event in that
        iteration.
        """
        deadline = timeout_s if isinstance(timeout_s, Deadline) else Deadline(timeout_s, self.clock.elapsed_s)
        pause_s = _MIN_POLL_INTERVAL_S
        while True:
            await self.wait_for_access()
            self.check_lease()
            yield (left_s := deadline.get_remaining_s())
            if not left_s:
                return
            await self.clock.sleep(min(pause_s, left_s))
            pause_s = min(pause_s * 1.5, pause_last_s)


Step = Callable[[StepContext], Awaitable[StepResult]]
Steps = Mapping[SubStep, Step]


def make_skipped_step(reason: str) -> Step:
    """Return a no-op sub-step that reports why it is not needed."""

    async def skip(_ctx: StepContext) -> StepResult:
        return StepResult(f"Not needed: {reason}.")

    return skip
