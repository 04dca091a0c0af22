"""The data types of a summary."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum, auto


class SummaryState(StrEnum):
    """The overall state of a summary, ordered from most to least urgent.

    The API exposes the lowercase name. The value selects the icon in the web UI.
    """

    TROUBLE = "bad"
    NEEDS_OPERATOR = "you"
    RUNNING = "run"
    WAITING = "wait"
    UNKNOWN = "info"
    UPGRADABLE = "new"
    OK = "ok"


class ActionKind(StrEnum):
    PAUSE = auto()
    RESUME = auto()
    APPROVE = auto()
    REJECT = auto()
    RETRY = auto()
    ROLLBACK = auto()
    FINALIZE = auto()
    CHECK_UPGRADE = auto()
    RESUME_PATH = auto()
    REBUILD_FOR_PATH = auto()
    REBUILD_INDICES = auto()
    STOP_REBUILD = auto()
    START_NODES = auto()
    TAKE_SNAPSHOT = auto()
    ENABLE_ALLOCATION = auto()
    ADOPT_AGAIN = auto()
    DELETE = auto()


@dataclass(frozen=True, slots=True)
class SummaryAction:
    """An action that an operator can request.

    `main`: whether this is the recommended next step.
    `command`: the equivalent CLI command, or empty if only the web UI offers the action.
    `image`, `node`: the image or node that the action applies to, if any.
    `confirmation`: the reason to prompt for confirmation in an interactive view, or empty if no prompt is needed.
    """

    kind: ActionKind
    label: str
    command: str = ""
    main: bool = False
    cluster_id: str = ""
    task_id: str = ""
    image: str = ""
    node: str = ""
    confirmation: str = ""


@dataclass(frozen=True, slots=True)
class Fact:
    """A labeled value with an optional explanation. `warns` highlights it as a risk."""

    label: str
    answer: str
    why: str = ""
    warns: bool = False


@dataclass(frozen=True, slots=True)
class Step:
    """A step that an operator must take.

    `command`: a command or request to copy.
    `rule`: the rule ID of the related finding.
    `commands`: the commands that appear in `text`.
    """

    title: str
    text: str = ""
    command: str = ""
    actions: tuple[SummaryAction, ...] = ()
    rule: str = ""
    commands: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class WayBack:
    """The snapshots that a cluster of `version`, such as `opensearch:2.19.4`, can restore. There may be none.

    `commands`: the commands that appear in `text`.
    `steps`: how to restore them, starting at an empty cluster.
    `steps_command`: the command that shows these steps, or empty if the upgrade has no task.
    """

    version: str
    snapshots: tuple[str, ...]
    text: str
    commands: tuple[str, ...] = ()
    steps: tuple[Step, ...] = ()
    steps_command: str = ""


@dataclass(frozen=True, slots=True)
class Changes:
    """Lasting changes of one kind, one in each line. `note` says what they require of the operator."""

    title: str
    lines: tuple[str, ...]
    note: str = ""


@dataclass(frozen=True, slots=True)
class Summary:
    """The status of a cluster, task or check, with facts and next steps.

    `sentence`: the headline, without a final period.
    `commands`: the commands that an operator must run on a host now.
    `detail_commands`: the commands that appear in `detail`.
    `log`: the engine log lines around the `cause` of a failure.
    `error`: the full error text of a failure, for a bug report.
    `way_back`: the optional steps to finalize or roll back, offered while the hosts have rollback data.
    `ways_back`: the snapshots from before each irreversible step of an upgrade, oldest first.
    `last_resort`: the latest of them, after a successful upgrade.
    `afterward`: what the warnings of all hops leave to be done.
    `changes`: what all hops have changed, apart from the version.
    `is_canary_unavailable`: whether it advises against an approval, because the canary is down or not responding.
    """

    state: SummaryState
    sentence: str
    detail: str = ""
    actions: tuple[SummaryAction, ...] = ()
    facts: tuple[Fact, ...] = ()
    steps: tuple[Step, ...] = ()
    commands: tuple[str, ...] = ()
    log: tuple[str, ...] = ()
    cause: str = ""
    error: str = ""
    way_back: tuple[Step, ...] = ()
    detail_commands: tuple[str, ...] = ()
    last_resort: Step | None = None
    afterward: tuple[Step, ...] = ()
    ways_back: tuple[WayBack, ...] = ()
    changes: tuple[Changes, ...] = ()
    is_canary_unavailable: bool = False


START_ACTIONS = frozenset({"upgrade", "route.begin", "restart", "replace", "az_migrate", "rollback"})
"""The audit actions that start a task. A refused rollback is recorded with the upgrade that it was to undo."""


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """An audit log entry for a request about a task."""

    at: datetime
    actor: str
    action: str
    accepted: bool

    @property
    def is_start_request(self) -> bool:
        return self.accepted and self.action in START_ACTIONS
