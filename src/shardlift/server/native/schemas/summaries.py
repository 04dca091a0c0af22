"""Response models for summaries."""

from typing import Annotated

from pydantic import BeforeValidator, Field

from shardlift.errors import ConnectionProblem
from shardlift.model.wait import CanaryProblem
from shardlift.server.native.schemas.base import Document, Text
from shardlift.summary.data import ActionKind, SummaryState
from shardlift.summary.phase import Phase

StateName = Annotated[
    str,
    BeforeValidator(lambda state: state.name.lower() if isinstance(state, SummaryState) else state),
    Field(description=f"The most urgent first: {', '.join(state.name.lower() for state in SummaryState)}"),
]
PHASE_DESCRIPTION = f"Phase of the task: {', '.join(Phase)}"
INTERRUPTED_DESCRIPTION = (
    "Whether work is left that no process is running. Only a command without a server reports true"
)


class OfferDocument(Document):
    """An action that an operator can request, with its label and CLI command."""

    kind: Text = Field(description=f"One of {', '.join(ActionKind)}")
    label: Text = Field(description="Human-readable label")
    command: Text = Field(description="The equivalent command; empty if it is only available in the web UI")
    main: bool = Field(description="Whether it is the next step")
    confirmation: Text = Field(default="", description="Why an interactive client should ask again; usually empty")


class NextStepDocument(Document):
    title: Text = Field(description="What an operator must do")
    text: Text = Field(description="Details; may be empty")
    command: Text = Field(description="A command or a request to copy; may be empty")
    commands: list[Text] = Field(description="The commands and requests that are part of `text`")
    actions: list[OfferDocument] = Field(description="Actions that Shardlift offers for this step")
    rule: str = Field(description="In a check result: the rule that produced this step; otherwise empty")


class FactDocument(Document):
    label: Text = Field(description="The label", examples=["Client impact"])
    answer: Text = Field(description="The value")
    why: Text = Field(description="The reason; may be empty")


class WayBackDocument(Document):
    """The snapshots from before an irreversible step of an upgrade, as far as they still exist."""

    version: str = Field(description="The release that can restore them", examples=["opensearch:2.19.4"])
    snapshots: list[Text] = Field(description="Their names, newest first; empty if there is none")
    text: Text = Field(description="How to use them, and what they lack")
    commands: list[Text] = Field(description="The commands that are part of `text`")
    steps: list[NextStepDocument] = Field(default=[], description="How to restore them, starting at an empty cluster")
    steps_command: Text = Field(default="", description="The command that shows these steps; may be empty")


class ChangesDocument(Document):
    """Lasting changes of one kind that an upgrade has made."""

    title: Text = Field(description="The kind", examples=["Renamed indices"])
    lines: list[Text] = Field(description="One line for each change")
    note: Text = Field(description="What they require of an operator; may be empty")


class SummaryDocument(Document):
    """The status of a cluster, a task or a check.

    The text fields contain human-readable plain text, and their wording may change.
    """

    state: StateName
    sentence: Text = Field(description="The result in one sentence, without the final period")
    detail: Text = Field(description="Additional sentences; may be empty")
    facts: list[FactDocument] = Field(description="Key facts")
    commands: list[Text] = Field(description="What an operator must run on a host now")
    steps: list[NextStepDocument] = Field(description="What an operator must do, in order")
    actions: list[OfferDocument] = Field(description="Other actions that an operator can request")
    detail_commands: list[Text] = Field(description="The commands that are part of `detail`")
    way_back: list[NextStepDocument] = Field(
        default=[], description="While the hosts have rollback data: the options to finalize or roll back"
    )
    ways_back: list[WayBackDocument] = Field(
        default=[], description="At each approval and the end of an upgrade: the ways back of all hops, oldest first"
    )
    last_resort: NextStepDocument | None = Field(
        default=None, description="After a successful upgrade: the latest of its ways back"
    )
    afterward: list[NextStepDocument] = Field(
        default=[], description="At each approval and the end of an upgrade: what all hops leave to be done"
    )
    changes: list[ChangesDocument] = Field(
        default=[], description="At each approval and the end of an upgrade: what all hops have changed"
    )
    is_canary_unavailable: bool = Field(default=False, description="Whether it advises against approving the canary")


class LiveDocument(Document):
    """The additional task details that the `--watch` option displays with a summary.

    The fields contain human-readable text. Any field can be empty, and the wording may change.
    """

    title: Text = Field(description="What the task does", examples=["upgrade to OpenSearch 3.8.0"])
    version: Text = Field(description="The target version of an upgrade")
    health: Text = Field(description="The health of the cluster, with its reason")
    clients: Text = Field(description="Client impact")
    releases: Text = Field(description="Which nodes run which version, if they differ")
    result: Text = Field(description="A success in one sentence, without the final period")
    notes: Text = Field(description="At the end: the parts of `fail_message` other than the cause")


class ProblemFields(Document):
    """The problems that a status can report."""

    connection_problem: ConnectionProblem | None = Field(
        default=None, description="Why Shardlift cannot use the cluster's REST API, or null"
    )
    unresponsive_nodes: list[str] = Field(default=[], description="Nodes that are in the cluster, but do not respond")
    canary_problem: CanaryProblem | None = Field(
        default=None, description="What has happened to the canary during its wait for approval, or null"
    )


class NowDocument(ProblemFields):
    """The one-line status of a cluster, as shown in cluster lists."""

    state: StateName
    urgency: int = Field(description="Sort key; lower values come first")
    phase: Text = Field(description=PHASE_DESCRIPTION)
    text: Text = Field(description="Human-readable status line")
    away_nodes: list[str] = Field(description="Nodes that a running task has taken out of the cluster")
    down_nodes: list[str] = Field(description="Nodes that are missing from the cluster, and not because of a task")
    interrupted: bool = Field(default=False, description=INTERRUPTED_DESCRIPTION)
