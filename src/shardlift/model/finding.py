"""Findings reported by rules."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from shardlift.messages.remedy import Remedy, get_commands


class Severity(StrEnum):
    """The severity of a finding. BLOCK stops the operation, while WARN is only reported."""

    BLOCK = "block"
    WARN = "warn"


class FindingTag(StrEnum):
    """An additional classification of a finding, used by verdicts and jobs."""

    PASSES_BY_ITSELF = "passes_by_itself"
    NODE_WOULD_NOT_START = "node_would_not_start"
    IGNORING_DELETES_DATA = "ignoring_deletes_data"
    SNAPSHOT_POSSIBLE = "snapshot_possible"
    ALLOCATION_CAN_BE_ENABLED = "allocation_can_be_enabled"
    DOWNTIME_POSSIBLE = "downtime_possible"
    PATH_WILL_WAIT = "path_will_wait"
    NO_OLD_PACKAGE = "no_old_package"
    TARGET_IMPOSSIBLE = "target_impossible"
    KEEPS_CONTAINER = "keeps_container"


class FindingTopic(StrEnum):
    """The kind of a warning that views treat specially. Unlike a tag, it is stored and serialized."""

    CONFIGURATION_EDITS = "configuration_edits"
    DASHBOARDS = "dashboards"
    KIBANA = "kibana"
    KIBANA_BETWEEN_HOPS = "kibana_between_hops"
    READ_ONLY_INDICES = "read_only_indices"


class Prediction(StrEnum):
    """What a block predicts. Only a prediction can be wrong, so only such a block can be ignored."""

    FAILED_START = "failed_start"
    FAILED_REQUESTS = "failed_requests"
    LASTING_HARM = "lasting_harm"


class Timing(StrEnum):
    """When an operator should act on a finding, in the order in which views list them."""

    BEFORE = "before"
    AFTERWARD = "afterward"
    INFORMATION = "information"


@dataclass(frozen=True, slots=True)
class Finding:
    """A result that a rule reports, with a reason, evidence and a remedy.

    `subject`: the node, index or cluster that the finding is about.
    `tag`: an internal classification that is never stored or serialized.
    `commands`: the commands in the remedy. They are filled in automatically if `remedy` is a `Remedy` instance.
    `details`: a list that belongs to the evidence, such as log messages. Views show each item on its own line.
    `prediction`: set if `--ignore-rule` can turn this block into a warning. Like `tag`, it is internal.
    `ignored_as`: if that has happened, the finding's key in `RuleOptions.accepted_findings`. It is also internal.
    `timing`: when the remedy is first due.
    `afterward`: what remains to be done after the task, in words that stand alone. Its commands are in `commands`.
    `version`: the version that a warning is about. It is the target of its hop, unless the rule sets another.
    `remedy_version`: the version that the cluster must still run for the remedy to work, if any.
    `names`: what a later reminder lists, such as untested authentication methods.
    `cause`: why an index cannot be rebuilt, without the introduction that `reason` has. It is internal.
    """

    rule: str
    severity: Severity
    subject: str
    reason: str
    evidence: str
    remedy: str
    tag: FindingTag | None = field(default=None, compare=False)
    commands: tuple[str, ...] = field(default=(), compare=False)
    details: tuple[str, ...] = ()
    prediction: Prediction | None = field(default=None, compare=False)
    ignored_as: str = field(default="", compare=False)
    timing: Timing = field(default=Timing.BEFORE, compare=False)
    afterward: str = field(default="", compare=False)
    topic: FindingTopic | None = field(default=None, compare=False)
    version: str = field(default="", compare=False)
    remedy_version: str = field(default="", compare=False)
    names: tuple[str, ...] = field(default=(), compare=False)
    cause: str = field(default="", compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "commands", get_commands(self.remedy) or self.commands)

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Finding:
        """Deserialize the output of `as_dict`."""
        return cls(
            rule=data["rule"],
            severity=Severity(data["severity"]),
            subject=data["subject"],
            reason=data["reason"],
            evidence=data["evidence"],
            remedy=Remedy(data["remedy"], data.get("commands", ())),
            details=tuple(data.get("details", ())),
            timing=Timing(data.get("timing", Timing.BEFORE)),
            afterward=data.get("afterward", ""),
            topic=FindingTopic(topic) if (topic := data.get("topic")) else None,
            version=data.get("version", ""),
            remedy_version=data.get("remedy_version", ""),
            names=tuple(data.get("names", ())),
        )

    def as_dict(self, *, commands: bool = True) -> dict[str, Any]:
        """Serialize the finding. Without `commands`, it has only the fields of a finding in an error."""
        document: dict[str, Any] = {
            "rule": self.rule,
            "severity": str(self.severity),
            "subject": self.subject,
            "reason": self.reason,
            "evidence": self.evidence,
            "remedy": self.remedy,
        }
        if not commands:
            return document
        optional = {
            "afterward": self.afterward,
            "details": list(self.details),
            "topic": self.topic and str(self.topic),
            "version": self.version,
            "remedy_version": self.remedy_version,
            "names": list(self.names),
        }
        document |= {"commands": list(self.commands), "timing": str(self.timing)}
        return document | {name: value for name, value in optional.items() if value}

    def __str__(self) -> str:
        return f"{self.rule}: {self.subject}: {self.reason} ({self.evidence}). {self.remedy}"
