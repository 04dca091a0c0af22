"""The finished stages before a task's first node, such as "Rehearsal: passed on 3 nodes"."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Self

from shardlift.model.host_report import RehearsalResult


@dataclass(frozen=True, slots=True)
class Stage:
    """A finished stage. Only a rehearsal can end without having passed, and it has the worst result of its nodes."""

    name: str
    text: str
    result: RehearsalResult = RehearsalResult.PASSED

    @property
    def has_problem(self) -> bool:
        return self.result is not RehearsalResult.PASSED

    def as_dict(self) -> dict[str, str]:
        return {"name": self.name, "text": self.text, "result": str(self.result)}

    @classmethod
    def from_dicts(cls, documents: Iterable[Mapping[str, Any]]) -> list[Self]:
        return [cls(data["name"], data["text"], RehearsalResult(data["result"])) for data in documents]

    def __str__(self) -> str:
        return f"{self.name}: {self.text}"


CHECK_STAGE = Stage("Check", "the cluster is ready")
SNAPSHOT_STAGE = "Snapshot"
"""The name of the stages that a task adds itself, after its request has ended."""
