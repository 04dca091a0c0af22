"""Why a task or an upgrade path waits, and what a person can do about it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, Self

from shardlift.text.printed import command


class WaitKind(StrEnum):
    """What a wait is about. HOST: a person has to work on a host. PREPARE: hosts get ready, and no node has stopped.

    OTHER: something that needs no person, such as copies that move or a node that starts.
    """

    APPROVAL = "approval"
    HOST = "host"
    PAUSE = "pause"
    GATES = "gates"
    WINDOW = "window"
    QUEUE = "queue"
    PREPARE = "prepare"
    HOP_BLOCKED = "hop_blocked"
    HOP_FAILED = "hop_failed"
    OTHER = "other"

    @classmethod
    def _missing_(cls, value: object) -> WaitKind:
        del value  # a newer release, which works beside this one, may know more kinds
        return cls.OTHER


FOR_PEOPLE = frozenset({WaitKind.APPROVAL, WaitKind.HOST, WaitKind.PAUSE, WaitKind.HOP_BLOCKED, WaitKind.HOP_FAILED})
"""The waits that never end by themselves."""
CAN_RETURN = "can_return"
"""Key in the evidence of a wait for an approval: true if the canary has an old version, to which it may return."""


class WaitAction(StrEnum):
    """What a person can do about a wait."""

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


def commands_for(actions: Iterable[str], evidence: Mapping[str, object]) -> tuple[str, ...]:
    """Return a command for each action of a wait, with the names from its evidence.

    The result omits actions that only a newer server knows.
    """
    known = (_COMMANDS[action] for action in actions if action in _COMMANDS)
    return tuple(command(template, *(evidence[key] for key in keys)) for template, *keys in known)


@dataclass(frozen=True, slots=True)
class Wait:
    """One reason to wait. `reason` continues the sentence "It waits for ...".

    `evidence` is ready for JSON. It has the names that the actions need: `task_id`, or `cluster` and `image`.
    `until`: when the wait ends by itself, or when Shardlift tries again. None if nobody knows.
    """

    kind: WaitKind
    reason: str
    evidence: Mapping[str, object] = field(default_factory=dict)
    until: datetime | None = None

    @property
    def actions(self) -> tuple[WaitAction, ...]:
        return _ACTIONS.get(self.kind, ()) + ((WaitAction.REJECT,) if self.evidence.get(CAN_RETURN) else ())

    @property
    def commands(self) -> tuple[str, ...]:
        """Return the commands that its evidence lists, followed by those for its actions."""
        own = found if isinstance(found := self.evidence.get("commands"), list) else []
        return tuple(dict.fromkeys((*own, *commands_for(self.actions, self.evidence))))

    @property
    def rules(self) -> tuple[str, ...]:
        """Return the names of the rules that hold the task, each once."""
        findings = self.evidence.get("findings")
        return tuple(dict.fromkeys(str(one["rule"]) for one in findings)) if isinstance(findings, list) else ()

    def __str__(self) -> str:
        commands = " or ".join(f"`{command}`" for command in commands_for(self.actions, self.evidence))
        return f"{self.reason}; you can run {commands}" if commands else self.reason

    def as_progress(self) -> dict[str, object]:
        """Return the wait as the progress of a sub-step, without `until`."""
        return {**self.evidence, "waiting_for": self.reason, "kind": str(self.kind)}

    @classmethod
    def from_progress(cls, progress: Mapping[str, Any]) -> Self | None:
        """Return what a sub-step with this progress waits for, None for nothing. Most progress has no `kind`."""
        evidence = dict(progress)
        reason, kind = evidence.pop("waiting_for", None), WaitKind(evidence.pop("kind", WaitKind.OTHER))
        return cls(kind, str(reason), evidence) if reason else None


def paused(task_id: str) -> Wait:
    """Return why a task waits that a person has paused."""
    return Wait(WaitKind.PAUSE, "an operator to resume it", {"task_id": task_id})
