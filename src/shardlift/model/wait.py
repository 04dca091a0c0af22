"""The reasons why a task or upgrade path is waiting, and the actions available to the operator."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, Self

from shardlift.messages.quoting import command


class WaitKind(StrEnum):
    """The reason why a task or upgrade path is waiting.

    HOST: an operator must work on a host.
    PREPARE: hosts are being prepared, and no node has stopped yet.
    SNAPSHOT: a snapshot must end first, either Shardlift's own or another one.
    OTHER: anything that needs no operator, such as relocating shards or a starting node.
    """

    APPROVAL = "approval"
    HOST = "host"
    PAUSE = "pause"
    GATES = "gates"
    WINDOW = "window"
    QUEUE = "queue"
    PREPARE = "prepare"
    SNAPSHOT = "snapshot"
    HOP_BLOCKED = "hop_blocked"
    HOP_FAILED = "hop_failed"
    OTHER = "other"


OPERATOR_WAITS = frozenset(
    {WaitKind.APPROVAL, WaitKind.HOST, WaitKind.PAUSE, WaitKind.HOP_BLOCKED, WaitKind.HOP_FAILED}
)
"""The kinds of waits that require operator action."""
CAN_REVERT = "can_return"
"""The evidence key of an approval wait that is true if the canary can be reverted to its old version."""
CONNECTION_PROBLEM = "connection_problem"
"""The evidence key of a wait for new credentials."""
ABSENT_NODES = "absent_nodes"
"""The evidence key of a wait for nodes that have left the cluster, which holds their names."""
STAGES = "stages"
"""The evidence key of a wait before the first node, which holds each finished `Stage` as a dictionary."""
SINGLE_COPIES = "single_copies"
"""The evidence key of an approval wait that names the replicated indices which are down to one copy."""
IS_REPLICATED = "is_replicated"
"""The evidence key of an approval wait that is true if every shard has at least two started copies."""
CANARY_PROCESS = "canary_ephemeral_id"
"""The evidence key of an approval wait that identifies the canary's process when the wait began."""
CANARY_PROBLEM = "canary_problem"
"""The evidence key of an approval wait that holds a `CanaryProblem`."""
CANARY_CHANGED_AT = "canary_changed_at"
"""The evidence key of an approval wait for the time at which the canary joined, or its problem last changed."""
CANARY_INCIDENTS = "canary_incidents"
"""The evidence key of an approval wait that counts how often the canary has left the cluster or restarted."""
SNAPSHOT_SUBJECT = "snapshot_subject"
"""The evidence key of a wait for a running snapshot, which holds the reason without the progress."""
SNAPSHOT_EXPIRES_AT = "snapshot_expires_at"
"""The evidence key of an approval wait for the ISO time from which an approval takes a new snapshot first."""
SNAPSHOT_OBSTACLE = "snapshot_obstacle"
"""The evidence key of an approval wait for why no new snapshot is possible. An approval must then be forced."""
SNAPSHOT_FAILURE = "snapshot_failure"
"""The evidence key of an approval wait for why the snapshot for an earlier approval has failed."""
REPOSITORY_FAILURE = "repository_failure"
"""The evidence key of an approval wait for why the repository has failed verification with the canary."""
HOST_UNREACHABLE = "host_unreachable"
"""The evidence key of a wait that is true if a host is unusable, as opposed to the cluster."""


class CanaryProblem(StrEnum):
    """What has happened to a canary during its wait for approval."""

    DOWN = "down"
    UNRESPONSIVE = "unresponsive"
    RESTARTED = "restarted"
    REJOINED = "rejoined"

    @property
    def phrase(self) -> str:
        """The words that follow "the canary"."""
        return {
            self.DOWN: "has left the cluster",
            self.UNRESPONSIVE: "is not responding",
            self.RESTARTED: "has restarted during the wait",
            self.REJOINED: "left the cluster during the wait, and has rejoined",
        }[self]

    @property
    def is_ongoing(self) -> bool:
        return self in {self.DOWN, self.UNRESPONSIVE}


class WaitAction(StrEnum):
    """An action that an operator can take to end a wait."""

    APPROVE = "approve"
    REJECT = "reject"
    RESUME = "resume"
    RETRY = "retry"
    ABORT = "abort"
    REMOVE_GATES = "remove_gates"
    REMOVE_WINDOWS = "remove_windows"
    CHECK = "check"


_ACTIONS: Mapping[WaitKind, tuple[WaitAction, ...]] = {
    WaitKind.APPROVAL: (WaitAction.APPROVE,),
    WaitKind.HOST: (WaitAction.ABORT,),
    WaitKind.PAUSE: (WaitAction.RESUME,),
    WaitKind.GATES: (WaitAction.REMOVE_GATES, WaitAction.ABORT),
    WaitKind.WINDOW: (WaitAction.REMOVE_WINDOWS,),
    WaitKind.HOP_BLOCKED: (WaitAction.CHECK,),
    WaitKind.HOP_FAILED: (WaitAction.RETRY, WaitAction.ABORT),
}
_COMMANDS: Mapping[str, tuple[str, ...]] = {
    WaitAction.APPROVE: ("shardlift task approve {}", "task_id"),
    WaitAction.REJECT: ("shardlift task reject {}", "task_id"),
    WaitAction.RESUME: ("shardlift task resume {}", "task_id"),
    WaitAction.RETRY: ("shardlift task retry {}", "task_id"),
    WaitAction.ABORT: ("shardlift task abort {}", "task_id"),
    WaitAction.REMOVE_GATES: ("shardlift task policy {} --no-gates", "task_id"),
    WaitAction.REMOVE_WINDOWS: ("shardlift task policy {} --no-windows", "task_id"),
    WaitAction.CHECK: ("shardlift check {} --to {}", "cluster", "image"),
}


def build_wait_commands(actions: Iterable[str], evidence: Mapping[str, object]) -> tuple[str, ...]:
    """Return the CLI command for each action, with arguments taken from the wait's evidence."""
    templates = (_COMMANDS[action] for action in actions)
    return tuple(command(template, *(evidence[key] for key in keys)) for template, *keys in templates)


@dataclass(frozen=True, slots=True)
class Wait:
    """A condition that a task or upgrade path is waiting for. `reason` completes "Waiting for ...".

    `evidence` is JSON-serializable, and includes the arguments for the actions: `task_id`, or `cluster` and `image`.
    For work without a task, `task_id` names the cluster.
    `until` is when the wait expires or Shardlift retries, or None if unknown.
    """

    kind: WaitKind
    reason: str
    evidence: Mapping[str, object] = field(default_factory=dict)
    until: datetime | None = None

    @property
    def actions(self) -> tuple[WaitAction, ...]:
        return _ACTIONS.get(self.kind, ()) + ((WaitAction.REJECT,) if self.evidence.get(CAN_REVERT) else ())

    @property
    def commands(self) -> tuple[str, ...]:
        """The commands listed in the evidence, followed by those for the available actions."""
        commands = value if isinstance(value := self.evidence.get("commands"), list) else []
        return tuple(dict.fromkeys((*commands, *build_wait_commands(self.actions, self.evidence))))

    @property
    def rules(self) -> tuple[str, ...]:
        """The distinct names of the rules that are blocking the task."""
        findings = self.evidence.get("findings")
        return tuple(dict.fromkeys(str(finding["rule"]) for finding in findings)) if isinstance(findings, list) else ()

    @property
    def is_for_canary(self) -> bool:
        """Whether a canary is waiting for its approval, or for the snapshot that the approval needs."""
        return self.kind is WaitKind.APPROVAL or (self.kind is WaitKind.SNAPSHOT and CANARY_CHANGED_AT in self.evidence)

    def needs_snapshot_for_approval(self, now: datetime) -> bool:
        """Return whether this is an approval wait in which an approval first takes a new snapshot."""
        expiry = self.evidence.get(SNAPSHOT_EXPIRES_AT)
        is_possible = expiry is not None and SNAPSHOT_OBSTACLE not in self.evidence
        return is_possible and now >= datetime.fromisoformat(str(expiry))

    @property
    def has_approval_risk(self) -> bool:
        """Whether the task has last found that an approval must be forced."""
        return SNAPSHOT_OBSTACLE in self.evidence or REPOSITORY_FAILURE in self.evidence

    @property
    def canary_problem(self) -> CanaryProblem | None:
        return next((problem for problem in CanaryProblem if problem == self.evidence.get(CANARY_PROBLEM)), None)

    def __str__(self) -> str:
        commands = " or ".join(f"`{command}`" for command in build_wait_commands(self.actions, self.evidence))
        return f"{self.reason}; you can run {commands}" if commands else self.reason

    def as_progress(self) -> dict[str, object]:
        """Convert the wait to a sub-step's progress dictionary, omitting `until`."""
        return {**self.evidence, "waiting_for": self.reason, "kind": str(self.kind)}

    @classmethod
    def from_progress(cls, progress: Mapping[str, Any]) -> Self | None:
        """Return the wait recorded in a sub-step's progress, or None. The `kind` key is usually absent."""
        evidence = dict(progress)
        reason = evidence.pop("waiting_for", None)
        kind = WaitKind(evidence.pop("kind", WaitKind.OTHER))
        return cls(kind, str(reason), evidence) if reason else None


def make_pause_wait(ref: str) -> Wait:
    """Return the wait reason for work that an operator has paused. `ref` is its task, or else its cluster."""
    return Wait(WaitKind.PAUSE, "an operator to resume it", {"task_id": ref})
