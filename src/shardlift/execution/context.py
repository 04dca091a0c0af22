"""What the executor and its sub-steps work with, and how a sub-step ends."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.errors import ShardliftError
from shardlift.execution.load_balancer import ClusterLoadBalancer
from shardlift.execution.undo_log import UndoLog
from shardlift.hosts.protocol import Driver, Hosts, Keeper, Machines, Provisioner, able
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
    Wait,
)
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.store.journal import Control, Journal
from shardlift.system.clock import Clock
from shardlift.system.deadlines import Deadline
from shardlift.text.remedy import get_commands

_PAUSE_FIRST_S = 0.1
_PAUSE_LAST_S = 2.0
# While a node boots, everything waits for it, and a refused connection costs it nothing.
BOOT_PAUSE_S = 0.2
# Reading the whole cluster costs it something. For each second of reading, this many pass before the next one.
READING_REST = 9


class StepFailedError(ShardliftError):
    """A sub-step cannot do its work, and the task ends FAILED. `findings`: the rules that forbid it."""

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


class AbortedError(ShardliftError):
    """Someone aborted the task while a sub-step waited at a point where the task may end."""

    code = "aborted"


class RejectedError(ShardliftError):
    """Someone rejected the canary while it waited."""

    code = "rejected"


class SuspendedError(ShardliftError):
    """The task waits while no node is half-upgraded. `pause`: its own policy pauses it until someone resumes it."""

    code = "suspended"

    def __init__(self, waits: Wait, *, pause: bool = False) -> None:
        super().__init__(str(waits))
        self.waits = waits
        self.pause = pause


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a sub-step ended well: one sentence for people, and evidence for the journal, ready for JSON."""

    desc: str
    evidence: Mapping[str, object] = field(default_factory=dict)


ONLY_RESTARTED = Outcome("Not needed: the node is only restarted.")
_FROM_LOG = {"log", "cause", "jvm_option"}  # evidence that is too long for a message, or in it already


def failure_report(error: ShardliftError, more: Mapping[str, object]) -> tuple[str, dict[str, object]]:
    """Return the text and the evidence of a failed sub-step. `more` is further evidence."""
    evidence: dict[str, object] = {**more, "error": error.message}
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
    """One cluster under one cluster lease, as the executor sees it.

    `relocated`: returns the cluster after the node of this name has moved to this address: to its new host, or back.
    """

    journal: Journal
    cluster: Cluster
    image: Image
    engine: Engine
    hosts: Hosts
    load_balancer: ClusterLoadBalancer
    settings: Settings
    clock: Clock
    relocated: Callable[[str, str, NewHost | None], Cluster]


async def _keep_rate(_moving: bool) -> None:
    return None


async def _skip_recheck() -> bool:
    return False


@dataclass(frozen=True, slots=True)
class StepContext:
    """One node of one task, as its sub-steps see it.

    `evidence_of` returns the evidence of an earlier sub-step of this node. `check_lease` raises FencedError; call it
    before each effect on the cluster or a host. `report` writes the progress of the running sub-step. `control` returns
    what people want of the task now. `policy`: that of the task. `also_away`: names of the nodes that are away at the
    same time, such as the others of the batch. `other_program`: see `host_work`. `upgraded_batches`: names of the nodes
    that this task has upgraded, by batch. `restarts`: the task only restarts nodes. While copies move, call
    `adjust_rate` in each round, and say whether some do. `relocate`: record the new address of the node.
    `rejects`: the id of the upgrade whose canary this task takes back, if it is a rejection.
    `recheck_stop`: call it right before a stop. It repeats outdated safety checks, and returns whether it did.
    `approval_wait`: the wait for approval that an earlier process recorded in this sub-step.
    """

    task_id: str
    cluster: Cluster
    node: Node
    plan: NodePlan
    strategy: Strategy
    image: Image
    settings: Settings
    clock: Clock
    engine: Engine
    hosts: Hosts
    undo_log: UndoLog
    load_balancer: ClusterLoadBalancer
    evidence_of: Callable[[SubStep], Mapping[str, object]]
    report: Callable[[Mapping[str, object]], Awaitable[None]]
    count_recoveries: Callable[[], Awaitable[None]]
    control: Callable[[], Awaitable[Control]]
    check_lease: Callable[[], None]
    relocate: Callable[[str], Awaitable[None]]
    policy: Policy = field(default_factory=Policy)
    also_away: frozenset[str] = frozenset()
    other_program: Mapping[str, object] = field(default_factory=dict)
    approval_wait: Wait | None = None
    upgraded_batches: tuple[frozenset[str], ...] = ()
    restarts: bool = False
    rejects: str | None = None
    adjust_rate: Callable[[bool], Awaitable[None]] = _keep_rate
    recheck_stop: Callable[[], Awaitable[bool]] = _skip_recheck

    @property
    def inherited_progress(self) -> Mapping[str, object]:
        """The progress of an interrupted attempt that remains valid. A waiting canary can be rejected at any time."""
        return self.other_program if self.approval_wait is None else self.approval_wait.as_progress()

    @property
    def driver(self) -> Driver:
        """The hosts, for work on them. The request has checked each ability, but people adopt clusters again."""
        return able(self.hosts, Driver, "work")

    @property
    def machines(self) -> Machines:
        return able(self.hosts, Machines, "reboot or move nodes")

    @property
    def provisioner(self) -> Provisioner:
        return able(self.hosts, Provisioner, "add nodes")

    @property
    def keeper(self) -> Keeper:
        return able(self.hosts, Keeper, "save rollback data")

    @property
    def zone(self) -> str:
        """Return the zone of the node after the upgrade."""
        return self.plan.to_zone or self.node.zone

    @property
    def away(self) -> frozenset[str]:
        """Return the names of all nodes that are away at the same time, with this one."""
        return self.also_away | {self.node.name}

    @property
    def replaced(self) -> bool:
        """Whether anything about the node changes. If not, it is only restarted."""
        changed = self.plan.fresh_data or self.zone != self.node.zone or self.node.image_id != self.image.id
        return changed and not self.restarts

    def upgraded(self, seen: Observation) -> frozenset[str]:
        """Return the nodes from which copies need not move again: this task, or an earlier one, has upgraded them.

        A node of the cluster counts by its image. A spare node is not in the cluster's list, and counts by its version.
        """
        images = {node.name: node.image_id for node in self.cluster.nodes}
        target = self.image.engine, self.image.version
        running = frozenset(
            one.name
            for one in seen.nodes
            if (one.engine, one.version) == target and images.get(one.name, self.image.id) == self.image.id
        )
        before = frozenset(name for batch in self.upgraded_batches for name in batch)
        return (before | (running if len(running) < len(seen.nodes) else frozenset())) - self.away

    async def rule_input(self, seen: Observation) -> RuleInput:
        own = await self.undo_log.own_tokens()
        return RuleInput(
            seen=seen, cluster=self.cluster, image=self.image, strategy=self.strategy, node=self.node, own_tokens=own
        )

    async def unless_aborted(self, when: str) -> None:
        """Call it where the task may end. Raises AbortedError if someone wants that."""
        if (await self.control()).aborting:
            raise AbortedError(f"an operator aborted the task {when}")

    async def rounds(self, timeout_s: float | Deadline, *, pause_last_s: float = _PAUSE_LAST_S) -> AsyncIterator[float]:
        """Yield the seconds left until `timeout_s` have passed, with growing pauses of up to `pause_last_s`.

        Use it where nothing reports the event that you wait for. The body of the loop leaves it when it has its answer.
        The last round begins after the deadline, and yields 0. It must make a new observation.
        """
        deadline = timeout_s if isinstance(timeout_s, Deadline) else Deadline(timeout_s, self.clock.elapsed_s)
        pause_s = _PAUSE_FIRST_S
        while True:
            self.check_lease()
            yield (left_s := deadline.left_s())
            if not left_s:
                return
            await self.clock.sleep(min(pause_s, left_s))
            pause_s = min(pause_s * 1.5, pause_last_s)


Step = Callable[[StepContext], Awaitable[Outcome]]
Steps = Mapping[SubStep, Step]


def not_needed(why: str) -> Step:
    """Return a sub-step that has nothing to do in this kind of task."""

    async def skip(_ctx: StepContext) -> Outcome:
        return Outcome(f"Not needed: {why}.")

    return skip
