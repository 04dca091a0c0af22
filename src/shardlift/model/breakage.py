"""What worked before a task, and has not worked since."""

from dataclasses import dataclass
from enum import StrEnum

BROKEN = "broken"
"""The key in the evidence of a task's last sub-step that describes what the task has left broken."""


class BreakageKind(StrEnum):
    """REPOSITORY: it fails verification, or cannot be listed. SNAPSHOTS: it has lost all. UNIT: it has not started."""

    REPOSITORY = "repository"
    SNAPSHOTS = "snapshots"
    UNIT = "unit"


@dataclass(frozen=True, slots=True)
class Breakage:
    """A repository or a systemd unit, which needs an operator until it works again. Only a unit has a `node`.

    `was_verified`: the repository passed verification before the task, so it must pass it again.
    """

    kind: BreakageKind
    name: str
    task_id: str
    problem: str
    node: str = ""
    was_verified: bool = False

    @property
    def key(self) -> tuple[bool, str, str]:
        return self.kind is BreakageKind.UNIT, self.name, self.node


@dataclass(frozen=True, slots=True)
class WorkingRepository:
    """A repository that could be listed before a task. `latest_snapshot` is empty if it had none."""

    name: str
    latest_snapshot: str = ""
    is_verified: bool = False
