"""The ListClusters and ShowCluster operations, which combine stored cluster data with live status."""

from collections.abc import Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Annotated

from fastapi import APIRouter, Depends
from pydantic import Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_names
from shardlift.model import Cluster, ClusterStatus, Image, Node, StepStatus, SubStep, Task, TaskKind, TaskStatus
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.polling.membership import ClusterMembership
from shardlift.server.auth.callers import Caller, CssCluster, authorize_css_caller
from shardlift.server.css.documents import CssDocument, format_css_time
from shardlift.server.css.pages import find_catalog_image
from shardlift.server.css.schemas import Limit, Offset, Start
from shardlift.server.errors import SERVER_ERROR

if TYPE_CHECKING:
    from shardlift.service.service import Service

router = APIRouter(prefix="/v1.0/{project_id}", tags=["CSS"])

_FAILED = (TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED)
_FAILURE_CODES = {TaskKind.REBOOTING: "CSS.6002", TaskKind.REPLACING: "CSS.6004"}  # CSS has no code for other kinds
_INSTANCE_CACHE_SIZE = 4096


class Datastore(CssDocument):
    """The engine type and version of a cluster. During an upgrade, the oldest node version is reported."""

    type: str = Field(description="Engine: elasticsearch or opensearch")
    version: str = Field(description="Engine version", examples=["2.19.4"])
    sub_version: str = Field(description="Display name of the image", examples=["2.19.4_1.0.0_1105"])


class Volume(CssDocument):
    """The disk of a node."""

    type: str = Field(description="LOCAL; empty when the size is unknown")
    size: int = Field(description="Size of the file systems that hold the node's data, GiB; 0 when unknown")


class Instance(CssDocument):
    """One node."""

    id: str = Field(description="Node ID, which an upgrade preserves")
    name: str = Field(description="Node name, which an upgrade preserves", examples=["css-test-ess-esn-1-1"])
    type: str = Field(description="ess, ess-cold, ess-client or ess-master")
    status: str = Field(description="200 in the cluster, 100 being created, 303 out of the cluster")
    az_code: str = Field(description="Zone")
    ip: str = Field(description="Address, which an upgrade preserves")
    spec_code: str = Field(
        description="Node type, and heap size if Shardlift created the node", examples=["ess.adopted"]
    )
    volume: Volume = Field(description="The node's disk")


class FailedReason(CssDocument):
    """The cause of a cluster's failure."""

    error_code: str = Field(default=SERVER_ERROR.code, description="CSS.xxxx")
    error_msg: str = Field(description="Error message")


class ClusterDetail(CssDocument):
    """A cluster. It is idle when `actions` is empty and `actionProgress` is `{}`."""

    id: str = Field(description="Cluster ID")
    name: str = Field(description="Cluster name")
    status: str = Field(description="200 available, 100 being created, 303 unavailable")
    actions: list[str] = Field(description="Running operations: UPGRADING, AZ_MIGRATION, REPLACING or REBOOTING")
    action_progress: dict[str, str] = Field(description="Progress in percent", examples=[{"UPGRADING": "33%"}])
    failed_reason: FailedReason | None = Field(
        description="Why the cluster is unreachable or its last task failed, or which nodes are missing; else null"
    )
    datastore: Datastore = Field(description="Engine, version and image")
    instances: list[Instance] = Field(description="The nodes")
    endpoint: str = Field(description="host:port of each node's REST API, separated by commas")
    created: str = Field(description="When it was created or adopted, UTC")
    updated: str = Field(description="When Shardlift last changed it, UTC")
    https_enable: bool = Field(description="Whether its REST API uses HTTPS")
    authority_enable: bool = Field(description="Whether Shardlift authenticates to its REST API")
    disk_encrypted: bool = Field(default=False, description="Always false: Shardlift does not encrypt disks")
    backup_available: bool = Field(description="Whether snapshots are enabled")


class ClusterList(CssDocument):
    """The caller's clusters."""

    total_size: int = Field(description="Total count")
    clusters: list[ClusterDetail] = Field(description="The items on this page")


@router.get("/clusters", summary="ListClusters: the project's clusters")
@authorize_as(Permission.READ)
async def list_clusters(
    caller: Annotated[Caller, Depends(authorize_css_caller)],
    start: Start = None,
    offset: Offset = None,
    limit: Limit = 10,
) -> ClusterList:
    """Return one page of the project's clusters."""
    page = await caller.service.list_clusters(caller.project_id, start=start or offset or 1, limit=limit)
    return ClusterList(total_size=page.total, clusters=await _fetch_cluster_details(caller.service, page.items))


@router.get("/clusters/{cluster_id}", summary="ShowCluster: one cluster")
@authorize_as(Permission.READ)
async def show_cluster(caller: CssCluster) -> ClusterDetail:
    """Return a cluster with its nodes. It is idle when `actions` is empty and `actionProgress` is `{}`."""
    return (await _fetch_cluster_details(caller.service, (caller.cluster,)))[0]


async def _fetch_cluster_details(service: Service, clusters: Sequence[Cluster]) -> list[ClusterDetail]:
    """Return the CSS API documents for the given clusters.

    Tasks are loaded after the clusters. In the opposite order, a cluster could appear busy with a task that was not
    loaded.
    """
    newest = await service.store.load_latest_tasks([cluster.id for cluster in clusters], brief=True)

    async def fetch_detail(cluster: Cluster) -> ClusterDetail:
        task = newest.get(cluster.id)
        membership = await service.memberships.fetch_membership(cluster, task)
        cluster = service.node_versions.apply_observed_versions(cluster, membership.members)
        image = find_catalog_image(service, cluster.image_id)
        return build_cluster_detail(cluster, image, task, membership, logs_in=service.adoption.has_credentials(cluster))

    return await map_concurrently(clusters, fetch_detail)


def build_cluster_detail(
    cluster: Cluster, image: Image | None, task: Task | None, membership: ClusterMembership, *, logs_in: bool = False
) -> ClusterDetail:
    """Build the CSS API document for a cluster, given its most recent task."""
    busy = cluster.busy_with
    subversion = image.display_name if image else ""
    busy = TaskKind.UPGRADING if busy in IMAGE_CHANGING_KINDS else busy  # CSS has no action for undoing an upgrade
    urls = [node.url for node in cluster.nodes]
    return ClusterDetail(
        id=cluster.id,
        name=cluster.name,
        status=ClusterStatus.UNAVAILABLE if membership.problem else cluster.status,
        actions=[busy] if busy else [],
        action_progress={busy: f"{_get_progress_percent(task)}%"} if busy else {},  # clients compare it with `{}`
        failed_reason=_get_failure_reason(cluster, task, membership),
        datastore=Datastore(type=cluster.engine, version=str(cluster.version), sub_version=subversion),
        instances=_build_instances(cluster, task, membership),
        endpoint=",".join(url.partition("://")[2] for url in urls),
        created=format_css_time(cluster.created_at),
        updated=format_css_time(cluster.updated_at),
        https_enable=any(url.startswith("https:") for url in urls),
        authority_enable=logs_in,
        backup_available=cluster.snapshots.enabled,
    )


def _get_failure_reason(cluster: Cluster, task: Task | None, membership: ClusterMembership) -> FailedReason | None:
    """Return the reason why a cluster is unhealthy, or None.

    A failed task is reported until it is aborted, and after that for as long as a node is missing.
    """
    if cluster.failed_reason:
        return FailedReason(error_msg=cluster.failed_reason)
    if membership.problem:
        return FailedReason(error_msg=f"the cluster is not responding: {membership.problem}")
    if cluster.busy_with:
        return None
    missing = [
        node.name for node in cluster.nodes if membership.up_nodes is not None and node.name not in membership.up_nodes
    ]
    problems = [f"out of the cluster: {format_names(missing)}"] if missing else []
    if task is not None and task.status in _FAILED and (missing or not task.aborting):
        text = "; ".join([*problems, f"task {task.id} is {task.status}: {task.fail_message}"])
        return FailedReason(error_code=_FAILURE_CODES.get(task.kind, SERVER_ERROR.code), error_msg=text)
    return FailedReason(error_msg=problems[0]) if problems else None


def _build_instances(cluster: Cluster, task: Task | None, membership: ClusterMembership) -> list[Instance]:
    spec = f"heap-{cluster.heap_mib}m" if get_cluster_type(cluster.driver).is_provisioned else "adopted"
    return [
        _build_instance(
            node, _get_instance_status(cluster, node, task, membership), spec, membership.disk_bytes.get(node.name, 0)
        )
        for node in cluster.nodes
    ]


@lru_cache(maxsize=_INSTANCE_CACHE_SIZE)
def _build_instance(node: Node, status: ClusterStatus, spec: str, size_bytes: int) -> Instance:
    """Build the CSS API document for a node.

    The result is cached and shared by responses, because few nodes of a large cluster change between polls.
    """
    return Instance(
        id=node.id,
        name=node.name,
        type=node.instance_type,
        status=status,
        az_code=node.zone,
        ip=node.address,
        spec_code=f"{node.instance_type}.{spec}",
        # If type and size are empty, Terraform keeps its known values.
        volume=Volume(type="LOCAL" if size_bytes else "", size=size_bytes >> 30),
    )


def _get_instance_status(
    cluster: Cluster, node: Node, task: Task | None, membership: ClusterMembership
) -> ClusterStatus:
    """Return a node's status.

    If live membership data is missing, the node is reported as unavailable from its shutdown sub-step until it has
    rejoined.
    """
    if membership.up_nodes is not None:
        return ClusterStatus.AVAILABLE if node.name in membership.up_nodes else ClusterStatus.UNAVAILABLE
    if task is None or cluster.status is not ClusterStatus.AVAILABLE:
        return cluster.status
    rows = {row.order: row.status for row in task.get_node_steps(node.name)}
    stopped = rows.get(SubStep.NODE_SHUTDOWN, StepStatus.WAITING) is not StepStatus.WAITING
    rejoined = rows.get(SubStep.CLUSTER_REJOIN) is StepStatus.SUCCESS
    return ClusterStatus.UNAVAILABLE if stopped and not rejoined else ClusterStatus.AVAILABLE


def _get_progress_percent(task: Task | None) -> int:
    if task is None or not task.total:
        return 0
    if task.status is TaskStatus.SUCCESS:  # it has just finished
        return 100
    return 100 * len(task.successful_steps) // (len(SubStep) * len(task.total))
