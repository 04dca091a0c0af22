"""Response models for summaries."""

from __future__ import annotations

from typing import Annotated

from pydantic import BeforeValidator, Field

from shardlift.server.native.schemas.base import Document, Text
from shardlift.summary.data import ActionKind, State
from shardlift.summary.phase import Phase

StateName = Annotated[
    str,
    BeforeValidator(lambda state: state.name.lower() if isinstance(state, State) else state),
    Field(description=f"The most urgent first: {', '.join(state.name.lower() for state in State)}"),
]
PHASES = f"Where Shardlift's work is: {', '.join(Phase)}"


class OfferDocument(Document):
    """Something that an operator can request from Shardlift."""

    kind: Text = Field(description=f"One of {', '.join(ActionKind)}")
    label: Text = Field(description="Its name for people")
    command: Text = Field(description="The command that does it; empty if only the page can")
    main: bool = Field(description="Whether it is the next step")


class NextStepDocument(Document):
    title: Text = Field(description="What an operator must do")
    text: Text = Field(description="More about it; may be empty")
    command: Text = Field(description="A command or a request to copy; may be empty")
    commands: list[Text] = Field(description="The commands and requests that are part of `text`")
    actions: list[OfferDocument] = Field(description="What Shardlift can do for it")
    rule: str = Field(description="In the verdict of a check: the rule whose finding it is; else empty")


class FactDocument(Document):
    label: Text = Field(description="The question", examples=["Are users affected?"])
    answer: Text = Field(description="Its answer")
    why: Text = Field(description="The reason; may be empty")


class SummaryDocument(Document):
    """How a cluster, a task or a check stands. Its texts are plain, are for people, and may change."""

    state: StateName
    sentence: Text = Field(description="The result in one sentence, without its full stop")
    detail: Text = Field(description="Further sentences; may be empty")
    facts: list[FactDocument] = Field(description="What people ask first")
    commands: list[Text] = Field(description="What an operator must run on a host now")
    steps: list[NextStepDocument] = Field(description="What an operator must do, in order")
    actions: list[OfferDocument] = Field(description="What an operator can request besides")
    detail_commands: list[Text] = Field(description="The commands that are part of `detail`")
    way_back: list[NextStepDocument] = Field(
        default=[], description="While the hosts keep files for a rollback: the ways to end that"
    )


class LiveDocument(Document):
    """What `--watch` shows around a summary. Its texts are for people, may change, and may be empty."""

    title: Text = Field(description="What the task does", examples=["upgrade to OpenSearch 3.8.0"])
    version: Text = Field(description="The version that an upgrade leads to")
    health: Text = Field(description="The health of the cluster, with its reason")
    clients: Text = Field(description="What clients notice")
    releases: Text = Field(description="Which nodes run which version, if they differ")
    result: Text = Field(description="A success in one sentence, without its full stop")
    notes: Text = Field(description="At the end: what `fail_message` says besides the cause")


class NowDocument(Document):
    """A cluster in one line of a list."""

    state: StateName
    urgency: int = Field(description="Its place in a list: the lower, the earlier")
    phase: Text = Field(description=PHASES)
    text: Text = Field(description="The line for people")
    away_nodes: list[str] = Field(description="Nodes that a running task has taken out of the cluster")
    down_nodes: list[str] = Field(description="Nodes that the cluster misses, although no task has them in work")
