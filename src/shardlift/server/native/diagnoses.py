"""Native API routes for diagnosing nodes that do not start."""

from fastapi import APIRouter
from pydantic import Field

from shardlift.access.permissions import authorize_as
from shardlift.diagnosis.causes import CauseKind
from shardlift.diagnosis.compatibility import list_old_indices
from shardlift.diagnosis.decisions import WayOut
from shardlift.diagnosis.evidence import ServiceState
from shardlift.diagnosis.report import Diagnosis, NodeDiagnosis
from shardlift.diagnosis.steps import StepKind
from shardlift.model import SshAccess
from shardlift.releases.engine_release import EngineRelease
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep, ClusterDep
from shardlift.server.native.existing import ComposeBody, SshBody
from shardlift.server.native.schemas.base import Document, RequestBody
from shardlift.service.clusters.diagnoses import DiagnosisService

router = APIRouter(prefix="/api/v1", tags=["native"])


class DiagnosisBody(RequestBody):
    """The location of the nodes to diagnose. Specify exactly one of `hosts`, `here` and `compose`."""

    hosts: list[str] = Field(default=[], max_length=1000, description="Names or addresses, as used for SSH")
    here: bool = Field(default=False, description="The nodes run on the server's machine")
    compose: ComposeBody | None = Field(default=None, description="The project that has the nodes")
    ssh: SshBody | None = Field(default=None, description="How to log in on the hosts")


class CauseDocument(Document):
    """A reason why a node does not start."""

    kind: CauseKind = Field(description="Type of the cause")
    description: str = Field(description="The cause, in words")
    is_in_files: bool = Field(description="Whether the node's files show it; otherwise only the log does")


class NodeDiagnosisDocument(Document):
    """The diagnosis of one node. Releases have the form `engine:version`, and null means unknown."""

    node: str = Field(default="", description="Name of the node in an adopted cluster; otherwise empty")
    host: str = Field(description="Host of the node; empty for the server's machine")
    service: str = Field(description="The systemd unit or the Compose service")
    installed_as: str = Field(description="deb, rpm, archive or compose; empty if unknown")
    state: ServiceState = Field(description="State of the unit or container")
    restarts: int = Field(description="Number of automatic restarts")
    log_cause: str = Field(description="Why the last start or join failed, according to the log")
    installed: str | None = Field(description="The release that the next start would run")
    written_by: str | None = Field(description="The release that last wrote the data")
    is_upper_bound: bool = Field(description="Whether an earlier release than `written_by` may have written the data")
    data_paths: list[str] = Field(description="The data paths that were read")
    old_indices: dict[str, str] = Field(description="Indices that are too old for `installed`, with their releases")
    compatible: list[str] = Field(description="Releases that are known to open the data, oldest first")
    causes: list[CauseDocument] = Field(description="Why the node does not start")
    gaps: list[str] = Field(description="Why parts of the evidence are missing")
    way_out: WayOut = Field(description="How the node recovers")
    target: str | None = Field(description="The release that the steps start; null if they start none")
    reason: str = Field(description="Why that is the way out")

    @classmethod
    def from_diagnosis(cls, result: NodeDiagnosis, name: str) -> NodeDiagnosisDocument:
        node = result.node
        old = list_old_indices(node, node.installed) if node.installed else []
        return cls(
            node=name,
            host=node.host,
            service=node.service,
            installed_as=node.kind,
            state=node.state,
            restarts=node.restarts,
            log_cause=node.log_cause or node.join_problem,
            installed=_get_release_reference(node.installed),
            written_by=_get_release_reference(node.written_by),
            is_upper_bound=node.is_upper_bound,
            data_paths=[path.path for path in node.data_paths],
            old_indices={index.name: f"{index.created_by}:{index.created_on}" for index in old},
            compatible=[release.reference for release in result.compatible_releases],
            causes=[CauseDocument.model_validate(cause) for cause in result.causes],
            gaps=list(node.gaps),
            way_out=result.decision.way_out,
            target=_get_release_reference(result.decision.target),
            reason=result.decision.reason,
        )


class RecoveryStepDocument(Document):
    """A recovery step for the operator to perform. Shardlift does not run it."""

    kind: StepKind = Field(description="Type of the step")
    host: str = Field(description="Where the commands run; empty for the server's machine")
    text: str = Field(description="What the step does")
    commands: list[str] = Field(description="Shell commands; empty if the operator must work the step out")
    warning: str = Field(description="What the step loses, or that the vendor does not support it")


class DiagnosisDocument(Document):
    """The result of a diagnosis. Nothing was changed or stored."""

    ok: bool = Field(description="Whether every node is running, and none is unable to join its cluster")
    nodes: list[NodeDiagnosisDocument] = Field(description="The nodes that were found")
    notes: list[str] = Field(description="What to consider before running the steps")
    steps: list[RecoveryStepDocument] = Field(description="The steps for all nodes, in order")

    @classmethod
    def from_diagnosis(cls, diagnosis: Diagnosis) -> DiagnosisDocument:
        return cls(
            ok=diagnosis.is_healthy,
            nodes=[
                NodeDiagnosisDocument.from_diagnosis(result, diagnosis.get_name(result)) for result in diagnosis.nodes
            ],
            notes=list(diagnosis.notes),
            steps=[RecoveryStepDocument.model_validate(step) for step in diagnosis.steps],
        )


def _get_release_reference(release: EngineRelease | None) -> str | None:
    return release.reference if release else None


@router.post("/diagnoses", summary="Diagnoses nodes that do not start", openapi_extra=build_body_spec(DiagnosisBody))
@authorize_as(DiagnosisService.diagnose)
async def diagnose_hosts(caller: CallerDep) -> DiagnosisDocument:
    """Find out why nodes do not start, without adopting them.

    Only for the owner of the state directory, because the server logs in to these hosts. Changes nothing.
    """
    body = parse_native_body(DiagnosisBody, caller.body)
    ssh_access = SshAccess(body.ssh.user, body.ssh.sudo_password) if body.ssh else SshAccess()
    project = body.compose.build_project() if body.compose else None
    diagnosis = await caller.service.diagnoses.diagnose(ssh_access, hosts=body.hosts, here=body.here, project=project)
    return DiagnosisDocument.from_diagnosis(diagnosis)


@router.get("/clusters/{cluster}/diagnosis", summary="Diagnoses the nodes of an adopted cluster")
@authorize_as(DiagnosisService.diagnose_cluster)
async def diagnose_cluster(caller: ClusterDep) -> DiagnosisDocument:
    """Find out why nodes of an adopted cluster do not start.

    Only for the owner of the state directory. Changes nothing.
    """
    return DiagnosisDocument.from_diagnosis(await caller.service.diagnoses.diagnose_cluster(caller.cluster))
