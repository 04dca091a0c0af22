"""Native API routes for comparing query results between two versions."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated, Literal

from fastapi import APIRouter, Path, Query
from pydantic import Field, PositiveInt

from shardlift.access.permissions import Permission, authorize_as, require_permission
from shardlift.comparison.gate import list_gate_failures
from shardlift.comparison.parsers.entries import Skip
from shardlift.comparison.verdict import build_completion_command
from shardlift.model.comparison import Change, Example, Omission, Origin, Outcome, Source
from shardlift.model.job import Job
from shardlift.model.values import parse_comma_list
from shardlift.operations import convert_job_to_operation
from shardlift.server.auth.callers import ClusterCaller
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import ClusterDep
from shardlift.server.native.operations import OperationDocument
from shardlift.server.native.schemas.base import Document, ImageRef, RequestBody, Text
from shardlift.server.native.schemas.summaries import SummaryDocument
from shardlift.service.tasks.comparisons import CompareRequest, Comparisons
from shardlift.summary.comparison_summary import describe_difference_locations, summarize_comparison_result
lazy from shardlift.server.web.reports import render_comparison_report

router = APIRouter(prefix="/api/v1/clusters/{cluster}/comparisons", tags=["native"])

Ref = Annotated[str, Path(description="Comparison ID, or `last`", max_length=36, pattern=r"^[\w-]+$")]
WithValues = Annotated[
    bool, Query(description="Include document and query values; only for the owner of the state directory")
]


class SkippedLines(RequestBody):
    """A group of slow log lines that the client omitted from its sample, all for the same reason."""

    reason: Skip = Field(description="Why")
    count: PositiveInt = Field(description="Count")
    names: list[Annotated[str, Field(pattern=r"^[0-9]{1,15}$")]] = Field(max_length=100, description="The first lines")


class SamplingBody(RequestBody):
    """The lines that the client omitted when it sampled a slow log."""

    gaps: list[tuple[PositiveInt, PositiveInt]] = Field(
        default=[], description="Pairs of a line in `queries` and the number of lines removed before it"
    )
    skipped: list[SkippedLines] = Field(default=[], max_length=len(Skip), description="Grouped by reason")


class CompareBody(RequestBody):
    """A request to compare query results between the current version and a target version."""

    image: ImageRef = Field(description="The version to compare with")
    indices: list[Annotated[str, Field(max_length=255)]] = Field(
        default=[], max_length=100, description="Names or patterns; by default one index of each shape"
    )
    on: str = Field(
        default="",
        max_length=255,
        description="Node whose host runs the sandbox; by default, one with enough resources",
    )
    listen_s: float | None = Field(
        default=None, ge=0, description="How long to capture live searches; by default, while the sandbox starts"
    )
    queries: str | None = Field(default=None, description="The text of a query file, in any supported format")
    file: str = Field(default="", max_length=4096, description="That file's path on the client, for suggested commands")
    sampling: SamplingBody = Field(default_factory=SamplingBody, description="Only if `queries` is a slow log sample")
    fail_on: list[Annotated[str, Field(max_length=255)]] = Field(
        default=[], max_length=20, description="Which findings fail the `gate`, such as `application`"
    )
    values: bool = Field(
        default=False, description="Keep examples with values in memory for ten minutes after the comparison"
    )


class OmittedDocument(Document):
    """A group of items that were left out of the comparison, all for the same reason."""

    reason: str = Field(description="Why")
    count: int = Field(description="Count")
    names: list[str] = Field(description="The first indices, or lines of the queries")


class CopiedDocument(Document):
    """An index that was copied to the sandbox."""

    index: str = Field(description="Name")
    documents: int = Field(description="Documents in the sandbox")
    snapshot: str = Field(description="The snapshot that it came from; empty for a sample")
    total_documents: int | None = Field(description="Documents in the cluster, at least `documents`; null if unknown")


class DataCoverageDocument(Document):
    """The share of the cluster's data that a comparison used."""

    documents: int = Field(description="Documents in the sandbox")
    total_documents: int | None = Field(description="Documents of the copied indices in the cluster; null if unknown")
    indices: int = Field(description="Copied indices")
    total_indices: int = Field(description="The application's indices, or those that the request selected")
    complete: bool = Field(description="Whether all of them were copied, apart from writes since a recent snapshot")
    command: Text = Field(description="Compares more data, and all of it if there are no `obstacles`; may be empty")
    obstacles: list[Text] = Field(description="Why no single command can restore all data in the sandbox")


class ExampleDocument(Document):
    """An example query and the responses of both versions, including query and document values."""

    request: str = Field(description="The request")
    old: str = Field(description="The differing part of the current version's response")
    new: str = Field(description="The differing part of the target version's response")


class DifferenceDocument(Document):
    """A group of queries whose results differ between the two versions for the same reason."""

    change: Change = Field(description="What differs")
    breaks: bool = Field(description="Whether something fails, or matches different documents")
    title: str = Field(description="Human-readable title")
    indices: list[str] = Field(description="The first indices")
    fields: list[str] = Field(description="The first fields")
    queries: dict[Origin, int] = Field(description="Number of queries, by origin")
    lines: list[int] = Field(description="The first lines in `queries` of the request")
    objects: list[str] = Field(description="The stored objects that these queries use")
    application: bool = Field(description="False if only generated queries show it")
    alters_results: bool = Field(description="Whether it is more than a change of scores, a warning or a slowdown")
    places: dict[str, Text] = Field(description="Where it was seen, as text")
    shape: str = Field(description="One of the queries, without values")
    old: str = Field(description="The current version's response, without values")
    new: str = Field(description="The target version's response, without values")
    remedy: str = Field(description="The remedy")
    example: ExampleDocument | None = Field(description="Null unless values were requested and are still available")


class ChangedDefaultDocument(Document):
    """A setting that the cluster does not set, and whose default differs between the two versions."""

    setting: str = Field(description="Name")
    old: str | None = Field(description="The current version's default; null if it lacks the setting")
    new: str = Field(description="The target version's default")
    effect: str = Field(description="What an application or operator will notice; empty if no effect is known")


class TallyDocument(Document):
    """The number of requests in a comparison, by outcome."""

    compared: int = Field(description="Ran on both versions")
    different: int = Field(description="Failed on the target, or returned different results")
    rescored: int = Field(description="Returned different scores, or a different order by score")
    warned: int = Field(description="Got a new warning, or ran much slower")
    not_compared: int = Field(description="Could not be read or run")


class ComparisonGate(Document):
    """The pass or fail result of a comparison, based on the findings selected in `fail_on`."""

    fail_on: list[str] = Field(description="As in the request")
    passed: bool = Field(description="Determines the command's exit code")
    failures: list[str] = Field(description="Why the gate failed")


class ComparisonDocument(Document):
    """A comparison of query results between two versions.

    The lists are empty until `status` is SUCCESS. That status means that a result is available, not that the versions
    behave identically.
    """

    comparison_id: str = Field(description="ID of the comparison and its operation")
    cluster_id: str = Field(description="Cluster ID")
    status: Literal["RUNNING", "SUCCESS", "FAILED"] = Field(description="Status")
    operation: OperationDocument = Field(description="Its progress, or its error")
    source: str = Field(serialization_alias="from", description="The current version")
    target: str = Field(serialization_alias="to", description="The target")
    node: str = Field(description="The node whose host runs the sandbox")
    ok: bool | None = Field(description="Whether queries ran and no difference `breaks`; null without a result")
    summary: SummaryDocument | None = Field(description="Human-readable result")
    differences: list[DifferenceDocument] = Field(
        description="Those that affect the application first, then by severity"
    )
    changed_defaults: list[ChangedDefaultDocument] | None = Field(
        description="They affect neither `ok` nor `gate`; null if the defaults were not compared"
    )
    gate: ComparisonGate | None = Field(description="Null without `fail_on` or without a result")
    tallies: dict[Source, TallyDocument] = Field(description="Grouped by what the requests test")
    compared: dict[Origin, int] = Field(description="Number of queries that ran on both versions, by origin")
    coverage: DataCoverageDocument | None = Field(description="How much data was compared; null if not recorded")
    copied: list[CopiedDocument] = Field(description="The copied indices")
    indices_left_out: list[OmittedDocument] = Field(description="Grouped by reason")
    queries_left_out: list[OmittedDocument] = Field(
        description="Grouped by reason; unreadable lines are listed immediately"
    )
    objects_left_out: list[OmittedDocument] = Field(description="Stored objects that did not run, grouped by reason")
    notes: list[str] = Field(description="Caveats, such as a failed restore or unused parts of query file entries")


class ComparisonReport(Document):
    html: str = Field(description="A self-contained HTML file")


def _serialize_comparison(
    caller: ClusterCaller, job: Job, examples: Sequence[Example] | None = None
) -> ComparisonDocument:
    comparison = job.comparison
    name = caller.cluster.name
    assert comparison is not None, "a comparison job has a comparison"
    outcome = comparison.outcome or Outcome(queries_left_out=comparison.unread)
    operation = convert_job_to_operation(job, name)
    differences = [
        asdict(diff)
        | {
            "breaks": diff.change.breaks,
            "places": describe_difference_locations(diff),
            "example": examples and examples[index],
        }
        | {"application": diff.affects_application, "alters_results": diff.alters_results}
        for index, diff in enumerate(outcome.differences)
    ]
    summary = comparison.outcome and summarize_comparison_result(name, comparison, outcome)
    failures = list_gate_failures(comparison.fail_on, outcome)
    gate = {"fail_on": comparison.fail_on, "passed": not failures, "failures": failures} if comparison.fail_on else None
    coverage = outcome.coverage and asdict(outcome.coverage) | {"command": build_completion_command(name, comparison)}
    return ComparisonDocument.model_validate(
        asdict(comparison)
        | asdict(outcome)
        | {"changed_defaults": outcome.changed_defaults}
        | {"comparison_id": job.id, "cluster_id": job.cluster_id, "status": operation.status, "operation": operation}
        | {"ok": comparison.outcome and outcome.ok, "gate": comparison.outcome and gate}
        | {"summary": summary, "differences": differences, "coverage": coverage}
    )


@router.post(
    "", summary="Compares results with a new version", status_code=202, openapi_extra=build_body_spec(CompareBody)
)
@authorize_as(Comparisons.start)
async def begin_comparison(caller: ClusterDep) -> ComparisonDocument:
    """Start comparing query results between the current version and a new one.

    Only for the owner of the state directory. The cluster is only read. Follow or abort the comparison as an operation.
    """
    body = parse_native_body(CompareBody, caller.body)
    request = CompareRequest(
        body.image,
        parse_comma_list(body.indices),
        body.on,
        body.listen_s,
        body.queries,
        body.values,
        fail_on=parse_comma_list(body.fail_on),
        file_path=body.file,
        gaps=dict(body.sampling.gaps),
        skipped=tuple(
            Omission(str(omission.reason), omission.count, tuple(omission.names)) for omission in body.sampling.skipped
        ),
    )
    return _serialize_comparison(caller, await caller.service.comparisons.start(caller.cluster, request))


@router.get("/{comparison}", summary="A comparison and its result")
@authorize_as(Comparisons.find)
async def show_comparison(caller: ClusterDep, comparison: Ref, values: WithValues = False) -> ComparisonDocument:
    """Return a comparison and its result.

    Includes document and query values only if both this request and the one that started the comparison ask for them.
    """
    return _serialize_comparison(caller, *await _load_comparison(caller, comparison, values=values))


@router.get("/{comparison}/report", summary="The report for a comparison")
@authorize_as(Comparisons.find)
async def show_comparison_report(caller: ClusterDep, comparison: Ref, values: WithValues = False) -> ComparisonReport:
    """Return the HTML report for a comparison."""
    return ComparisonReport(
        html=render_comparison_report(caller.cluster, *await _load_comparison(caller, comparison, values=values))
    )


async def _load_comparison(caller: ClusterCaller, ref: str, *, values: bool) -> tuple[Job, Sequence[Example] | None]:
    if values:
        require_permission(Permission.COMPARE)  # before any 404
    job = await caller.service.comparisons.find(caller.cluster, ref)
    return job, caller.service.comparisons.get_examples(job) if values else None
