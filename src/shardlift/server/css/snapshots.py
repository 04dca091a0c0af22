"""CSS API routes for snapshots, and the VPC endpoint query that Terraform sends when it reads a cluster."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from typing import Annotated

import structlog
from fastapi import APIRouter, Path, Request, Response
from pydantic import AliasChoices, BaseModel, BeforeValidator, Field

from shardlift.access.permissions import Permission, authorize_as, has_permission
from shardlift.errors import EngineError, NotFoundError, RefusedError, make_usage_error
from shardlift.model import Cluster, EngineKind, Snapshot, SnapshotSettings, SnapshotState
from shardlift.model.restore import RestoreOptions
from shardlift.model.values import InvalidValueError
from shardlift.model.values.renaming import RenamePattern
from shardlift.restores.service import RestoreService, RestoreStatus
from shardlift.server.auth.callers import ClusterCaller, CssCluster
from shardlift.server.bodies import parse_css_body
from shardlift.server.css.deadline import create_request_deadline
from shardlift.server.css.documents import CssDocument, format_css_time
from shardlift.server.css.schemas import CreateSnapshotBody, LenientBool
from shardlift.server.docs import build_body_spec
from shardlift.server.errors import (
    BAD_PARAMETER,
    NO_VPC_ENDPOINT,
    NOT_FOUND,
    NOT_RETRYABLE,
    UNSUPPORTED,
    ApiError,
    to_css_error,
)
from shardlift.snapshots.service import SnapshotService
from shardlift.summary.restore_summary import iter_restore_problems

router = APIRouter(prefix="/v1.0/{project_id}/clusters/{cluster_id}", tags=["CSS"])


_STATUS = {SnapshotState.RUNNING: "BUILDING", SnapshotState.SUCCESS: "COMPLETED"}
_RESTORE_STATUS = {RestoreStatus.RUNNING: "restoring", RestoreStatus.SUCCESS: "success", RestoreStatus.FAILED: "failed"}
_MANUAL = ("1", "manual")
_AUTOMATIC = ("0", "auto")

_log = structlog.get_logger(__name__)


class CreatedSnapshot(BaseModel):
    """The snapshot that was started."""

    id: str = Field(description="Snapshot ID")
    name: str = Field(description="Snapshot name")


class SnapshotAnswer(BaseModel):
    """The response to a snapshot request."""

    backup: CreatedSnapshot = Field(description="The snapshot")


class SnapshotDatastore(BaseModel):
    """The engine that took the snapshot."""

    type: str = Field(description="Engine: elasticsearch or opensearch")
    version: str = Field(description="Engine version")


class SnapshotDetail(CssDocument):
    """One snapshot. Times are milliseconds since the epoch, or UTC strings without a zone."""

    id: str = Field(description="Snapshot ID")
    name: str = Field(description="Snapshot name")
    description: str = Field(description="Description from the request")
    status: str = Field(description="BUILDING, COMPLETED, or FAILED, which includes missing shards")
    cluster_id: str = Field(description="Cluster ID")
    cluster_name: str = Field(description="Cluster name")
    datastore: SnapshotDatastore = Field(description="Engine and version that took it")
    version: str = Field(description="Engine version that took it")
    backup_type: str = Field(description="0: automatic, 1: manual")
    backup_method: str = Field(description="auto or manual")
    indices: str = Field(description="Names of the indices in it, separated by commas")
    total_shards: int = Field(description="Total number of shards")
    failed_shards: int = Field(description="Number of failed shards")
    created: str = Field(description="Start time")
    updated: str = Field(description="End time, or the start time while it is running")
    start_time: int = Field(description="Start time")
    end_time: int = Field(description="End time; 0 while it is running")
    bucket_name: str = Field(description="Bucket from the snapshot settings")
    restore_status: str = Field(
        description="Status of its restore into this cluster: restoring, success, failed, or empty"
    )


class SnapshotList(BaseModel):
    """The cluster's snapshots, newest first."""

    backups: list[SnapshotDetail] = Field(description="All items")


class RestoreSnapshotBody(BaseModel):
    """A request to restore a snapshot, with the target cluster, the indices and their new names.

    The camelCase field names that some CSS clients use, such as `targetCluster`, are also accepted.
    """

    target_cluster: str = Field(
        min_length=1,
        validation_alias=AliasChoices("target_cluster", "targetCluster"),
        description="ID of the cluster to restore into: this one, or another one that has the repository",
    )
    indices: str = Field(default="", description="Names and patterns of indices, separated by commas; all by default")
    rename_pattern: str = Field(
        default="",
        validation_alias=AliasChoices("rename_pattern", "renamePattern"),
        description="A pattern with at most one group `(.+)`, such as `logs-(.+)`",
    )
    rename_replacement: str = Field(
        default="",
        validation_alias=AliasChoices("rename_replacement", "renameReplacement"),
        description="The replacement, such as `restored-$1`",
    )
    replace_exist_indices: LenientBool = Field(
        default=False, description="Overwrite existing indices, after a safety snapshot. Only for administrators"
    )


class _Policy(BaseModel):
    """The schedule for automatic snapshots."""

    indices: str = Field(default="*", description="Names and patterns of indices, separated by commas; all by default")
    prefix: str | None = Field(default=None, description="Name prefix for automatic snapshots")
    period: str | None = Field(default=None, description="A full hour with a time zone, such as `02:00 GMT+08:00`")
    keepday: int | None = Field(default=None, description="Retention in days, 1 to 90")
    frequency: str = Field(default="DAY", description="DAY, or a day of the week such as SUN")
    delete_auto: LenientBool = Field(
        default=False,
        validation_alias=AliasChoices("delete_auto", "deleteAuto"),
        description="With `enable` false: delete all automatic snapshots",
    )


class SnapshotPolicyBody(_Policy):
    """The automatic snapshot policy. If `enable` is false, only `delete_auto` applies."""

    enable: LenientBool = Field(description="Whether snapshots are taken automatically")


class SettingBody(_Policy):
    """The snapshot settings, including the automatic snapshot policy if `enable` is given."""

    enable: LenientBool | None = Field(default=None, description="Whether snapshots are taken automatically")
    bucket: str = Field(
        default="",
        pattern=r"^[A-Za-z0-9._-]{0,63}$",
        description="For an adopted cluster, the snapshot repository; otherwise only echoed back",
    )
    base_path: str = Field(
        default="",
        pattern=r"^[ -~]{0,1024}$",
        validation_alias=AliasChoices("base_path", "basePath"),
        description="Only echoed back",
    )
    agency: str = Field(default="", pattern=r"^[A-Za-z0-9_-]{0,64}$", description="Only echoed back")
    max_snapshot_bytes_per_seconds: str = Field(default="", description="Rate limit per node, such as `40mb`")
    max_restore_bytes_per_seconds: str = Field(default="", description="Rate limit per node, such as `40mb`")


class PolicyAnswer(CssDocument):
    """The automatic snapshot policy, and the snapshot settings."""

    enable: Annotated[str, BeforeValidator(json.dumps)] = Field(
        validation_alias="automatic", description="`true` if automatic snapshots are enabled, otherwise `false`"
    )
    indices: str = Field(description="Names and patterns of indices, separated by commas")
    prefix: str = Field(description="Name prefix for automatic snapshots")
    period: str = Field(description="Time of day for automatic snapshots")
    keepday: int = Field(validation_alias="keep_days", description="Retention in days")
    frequency: str = Field(description="DAY, or a day of the week")
    bucket: str = Field(description="Value from the snapshot settings")
    base_path: str = Field(description="Value from the snapshot settings")
    agency: str = Field(description="Value from the snapshot settings")
    max_snapshot_bytes_per_seconds: str = Field(
        validation_alias="max_snapshot_rate", description="Rate limit per node; empty for the engine's default"
    )
    max_restore_bytes_per_seconds: str = Field(
        validation_alias="max_restore_rate", description="Rate limit per node; empty for the engine's default"
    )


@router.post(
    "/index_snapshot",
    summary="CreateSnapshot: taking a snapshot",
    status_code=201,
    openapi_extra=build_body_spec(CreateSnapshotBody),
)
@authorize_as(SnapshotService.create)
async def create_snapshot(caller: CssCluster) -> SnapshotAnswer:
    """Start a snapshot. It is still running when the response is sent. The snapshot list shows when it is COMPLETED."""
    body = parse_css_body(CreateSnapshotBody, caller.body)
    with _translate_errors():
        snapshot = await caller.service.snapshots.create(
            caller.cluster, body.name, description=body.description, indices=body.indices
        )
    return SnapshotAnswer(backup=CreatedSnapshot(id=snapshot.id, name=snapshot.observed.name))


@router.get("/index_snapshots", summary="ListSnapshots: the cluster's snapshots")
@authorize_as(Permission.READ)
async def list_snapshots(caller: CssCluster) -> SnapshotList:
    """List all snapshots in the cluster's repository, newest first."""
    with _translate_errors():
        snapshots = await caller.service.snapshots.list(caller.cluster)
    restored = {}
    with suppress(EngineError):  # the list is still useful without restore statuses
        restores = (await caller.service.restores.list_restores(caller.cluster)).restores if snapshots else ()
        restored = {restore.snapshot: _RESTORE_STATUS[restore.status] for restore in restores}
    return SnapshotList(
        backups=[
            _build_snapshot_detail(caller.cluster, snapshot, restored.get(snapshot.observed.name, ""))
            for snapshot in snapshots
        ]
    )


@router.post(
    "/index_snapshot/{snapshot_id}/restore",
    summary="RestoreSnapshot: restoring a snapshot",
    status_code=201,
    response_class=Response,
    openapi_extra=build_body_spec(RestoreSnapshotBody),
)
@authorize_as(RestoreService.start_restore)
async def restore_snapshot(
    caller: CssCluster, snapshot_id: Annotated[str, Path(description="Snapshot ID")], request: Request
) -> None:
    """Start restoring a snapshot.

    The restore is running when the response is sent. It also recreates missing templates, pipelines and aliases.
    """
    body = parse_css_body(RestoreSnapshotBody, caller.body)
    if body.replace_exist_indices and not has_permission(Permission.OVERWRITE):
        raise ApiError(
            UNSUPPORTED, "Only an administrator key can replace indices. Rename the restored indices instead."
        )
    options = RestoreOptions(replace=True, confirm=body.target_cluster) if body.replace_exist_indices else None
    try:
        renaming = RenamePattern.from_java_regex(body.rename_pattern, body.rename_replacement)
        with _translate_errors():
            started = await caller.service.restores.start_restore(
                caller.cluster,
                snapshot_id,
                into=body.target_cluster,
                indices=body.indices,
                renaming=renaming,
                options=options,
                deadline=create_request_deadline(request),
            )
    except InvalidValueError as error:
        raise make_usage_error(error, "rename_pattern", body.rename_pattern) from None
    except NotFoundError as error:
        if error.field != "snapshot":
            raise
        raise ApiError(NOT_FOUND) from None
    for problem, remedy in iter_restore_problems(asdict(started.report)):  # the response has no body
        _log.warning("restore needs attention", cluster=started.target.name, problem=problem, remedy=remedy)


@router.delete("/index_snapshot/{snapshot_id}", summary="DeleteSnapshot: deleting a snapshot", response_class=Response)
@authorize_as(SnapshotService.delete)
async def delete_snapshot(caller: CssCluster, snapshot_id: Annotated[str, Path(description="Snapshot ID")]) -> None:
    """Delete a snapshot. A running snapshot is stopped first."""
    try:
        with _translate_errors():
            await caller.service.snapshots.delete(caller.cluster, snapshot_id)
    except NotFoundError:
        raise ApiError(NOT_FOUND) from None


@router.get("/index_snapshot/policy", summary="ShowAutoCreatePolicy: the policy of automatic snapshots")
@authorize_as(Permission.READ)
async def show_auto_create_policy(caller: CssCluster) -> PolicyAnswer:
    """Return the automatic snapshot policy and the snapshot settings."""
    return PolicyAnswer.model_validate(caller.cluster.snapshots)


@router.post(
    "/index_snapshot/policy",
    summary="CreateAutoCreatePolicy: setting the policy of automatic snapshots",
    response_class=Response,
    openapi_extra=build_body_spec(SnapshotPolicyBody),
)
@authorize_as(SnapshotService.configure)
async def create_auto_create_policy(caller: CssCluster) -> None:
    """Set the automatic snapshot policy. Shardlift takes automatic snapshots while `shardlift serve` is running."""
    body = parse_css_body(SnapshotPolicyBody, caller.body)
    await _configure_snapshots(
        caller, _apply_policy(caller.cluster.snapshots, body), delete=not body.enable and body.delete_auto
    )


@router.post(
    "/index_snapshot/setting",
    summary="UpdateSnapshotSetting: settings of the snapshot function",
    response_class=Response,
    openapi_extra=build_body_spec(SettingBody),
)
@authorize_as(SnapshotService.configure)
async def update_snapshot_setting(caller: CssCluster) -> None:
    """Update the snapshot settings, and enable snapshots."""
    body = parse_css_body(SettingBody, caller.body)
    settings = replace(
        caller.cluster.snapshots,
        enabled=True,
        bucket=body.bucket,
        base_path=body.base_path,
        agency=body.agency,
        max_snapshot_rate=body.max_snapshot_bytes_per_seconds,
        max_restore_rate=body.max_restore_bytes_per_seconds,
    )
    settings = settings if body.enable is None else _apply_policy(settings, body)
    await _configure_snapshots(caller, settings, delete=body.enable is False and body.delete_auto)


@router.post(
    "/index_snapshot/auto_setting",
    summary="StartAutoSetting: turning the snapshot function on",
    response_class=Response,
)
@authorize_as(SnapshotService.configure)
async def start_auto_setting(caller: CssCluster) -> None:
    """Enable snapshots. This is optional, because the first snapshot also enables them."""
    await _configure_snapshots(caller, replace(caller.cluster.snapshots, enabled=True))


@router.delete("/index_snapshots", summary="StopSnapshot: turning the snapshot function off", response_class=Response)
@authorize_as(SnapshotService.configure)
async def stop_snapshot(caller: CssCluster) -> None:
    """Stop taking automatic snapshots. Existing snapshots are kept."""
    await _configure_snapshots(caller, replace(caller.cluster.snapshots, enabled=False, automatic=False))


@router.get(
    "/vpcepservice/connections", summary="ShowVpcepConnection: always reports that the VPC endpoint service is disabled"
)
@authorize_as(Permission.READ)
async def show_vpcep_connection(caller: CssCluster) -> Response:
    """Return the error for a disabled VPC endpoint service.

    Terraform sends this request whenever it reads a cluster, and expects this error if there is no endpoint.
    """
    del caller
    raise ApiError(NO_VPC_ENDPOINT)


async def _configure_snapshots(caller: ClusterCaller, settings: SnapshotSettings, *, delete: bool = False) -> None:
    with _translate_errors():
        await caller.service.snapshots.configure(caller.cluster, settings, delete_automatic=delete)


def _apply_policy(settings: SnapshotSettings, body: SnapshotPolicyBody | SettingBody) -> SnapshotSettings:
    if not body.enable:
        return replace(settings, automatic=False)
    for name in ("prefix", "period", "keepday"):
        if getattr(body, name) is None:
            raise ApiError(BAD_PARAMETER, f"{name} is required when enable is true.")
    return replace(
        settings,
        enabled=True,
        automatic=True,
        indices=body.indices or "*",
        prefix=body.prefix or "",
        period=body.period or "",
        keep_days=body.keepday or 0,
        frequency=body.frequency,
    )


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Translate exceptions to the error codes that CSS uses for snapshot operations."""
    try:
        yield
    except RefusedError as error:
        raise ApiError(UNSUPPORTED, to_css_error(error).detail) from None
    except EngineError as error:
        raise ApiError(NOT_RETRYABLE, to_css_error(error).detail) from None


def _build_snapshot_detail(cluster: Cluster, snapshot: Snapshot, restore_status: str) -> SnapshotDetail:
    info = snapshot.observed
    backup_type, method = _AUTOMATIC if snapshot.automatic else _MANUAL
    started, ended = (int(at.timestamp() * 1000) if at else 0 for at in (info.started_at, info.ended_at))
    version = info.version.partition("-")[0] or str(cluster.version)
    before_opensearch = cluster.engine is EngineKind.OPENSEARCH and version.startswith(("6.", "7."))
    engine = EngineKind.ELASTICSEARCH if before_opensearch else cluster.engine
    return SnapshotDetail(
        id=snapshot.id,
        name=info.name,
        description=snapshot.description,
        status=_STATUS.get(info.state, "FAILED"),
        cluster_id=cluster.id,
        cluster_name=cluster.name,
        datastore=SnapshotDatastore(type=str(engine), version=version),
        version=version,
        backup_type=backup_type,
        backup_method=method,
        indices=",".join(info.indices or ()),
        total_shards=info.shards,
        failed_shards=info.failed_shards,
        created=format_css_time(info.started_at),
        updated=format_css_time(info.ended_at or info.started_at),
        start_time=started,
        end_time=ended,
        bucket_name=cluster.snapshots.bucket,
        restore_status=restore_status,
    )
