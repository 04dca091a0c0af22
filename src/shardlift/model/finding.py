"""The result of a rule."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from shardlift.text.remedy import Remedy, get_commands

NAMES_KNOWN = "names_known"  # the rule that warns of a name in a list that matches no node


class Severity(StrEnum):
    """BLOCK stops the operation. Shardlift reports WARN and continues."""

    BLOCK = "block"
    WARN = "warn"


class FindingTag(StrEnum):
    """What a verdict or a job must know about a finding, besides its rule and its severity."""

    PASSES_BY_ITSELF = "passes_by_itself"
    NODE_WOULD_NOT_START = "node_would_not_start"
    SNAPSHOT_POSSIBLE = "snapshot_possible"
    ALLOCATION_CAN_BE_ENABLED = "allocation_can_be_enabled"
    DOWNTIME_POSSIBLE = "downtime_possible"
    NO_OLD_PACKAGE = "no_old_package"


@dataclass(frozen=True, slots=True)
class Finding:
    """One result of a rule: the node, index or cluster (`subject`), the reason, the evidence, and the remedy.

    `tag` is neither stored nor sent. `commands`: those in the remedy, taken from it if it is a `Remedy`.
    """

    rule: str
    severity: Severity
    subject: str
    reason: str
    evidence: str
    remedy: str
    tag: FindingTag | None = field(default=None, compare=False)
    commands: tuple[str, ...] = field(default=(), compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "commands", get_commands(self.remedy) or self.commands)

    @classmethod
    def from_dict(cls, found: Mapping[str, Any]) -> Finding:
        """Reverse `as_dict`. Unknown fields are ignored, because they may come from a newer server."""
        remedy = Remedy(found["remedy"], found.get("commands", ()))
        severity = Severity(found["severity"])
        return cls(found["rule"], severity, found["subject"], found["reason"], found["evidence"], remedy)

    def as_dict(self, *, commands: bool = True) -> dict[str, Any]:
        return {
            "rule": self.rule,
            "severity": str(self.severity),
            "subject": self.subject,
            "reason": self.reason,
            "evidence": self.evidence,
            "remedy": self.remedy,
        } | ({"commands": list(self.commands)} if commands else {})

    def __str__(self) -> str:
        return f"{self.rule}: {self.subject}: {self.reason} ({self.evidence}). {self.remedy}"
