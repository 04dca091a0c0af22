"""What a summary consists of."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum, auto


class State(StrEnum):
    """The most urgent first. The API shows the name, in lower case. The value names the icon of the page."""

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
    START_NODES = auto()
    TAKE_SNAPSHOT = auto()
    ENABLE_ALLOCATION = auto()
    ADOPT_AGAIN = auto()
    DELETE = auto()


@dataclass(frozen=True, slots=True)
class Action:
    """Something that an operator can request from Shardlift. `main`: it is the next step.

    `command`: does it in a terminal; empty if only the page can. `image`, `node`: what it is about, if anything.
    `confirmation`: why an interactive view must ask again before it acts; empty if it need not.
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
    """`warns`: the answer is a risk that nobody should overlook."""

    label: str
    answer: str
    why: str = ""
    warns: bool = False


@dataclass(frozen=True, slots=True)
class Step:
    """What an operator must do. `command`: a command or a request to copy for it. `rule`: that of its finding.

    `commands`: those that are part of `text`.
    """

    title: str
    text: str = ""
    command: str = ""
    actions: tuple[Action, ...] = ()
    rule: str = ""
    commands: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Summary:
    """`sentence` has no full stop. `commands`: what an operator must run on a host now.
    `detail_commands`: those that are part of `detail`.

    Of a failure: `log` has the engine's lines around its `cause`, and `error` everything for a bug report.
    `way_back`: while the hosts keep files for a rollback, the ways to end that. A person chooses one, or none.
    """

    state: State
    sentence: str
    detail: str = ""
    actions: tuple[Action, ...] = ()
    facts: tuple[Fact, ...] = ()
    steps: tuple[Step, ...] = ()
    commands: tuple[str, ...] = ()
    log: tuple[str, ...] = ()
    cause: str = ""
    error: str = ""
    way_back: tuple[Step, ...] = ()
    detail_commands: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """What someone has requested for a task."""

    at: datetime
    who: str
    action: str
    accepted: bool

    @property
    def begins(self) -> bool:
        return self.action in {"upgrade", "route.begin", "restart", "replace", "az_migrate", "rollback"}
