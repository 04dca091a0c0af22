"""Native API routes for snapshots and restores."""

from typing import Annotated, Literal

from fastapi import APIRouter, Path
from pydantic import BaseModel, ConfigDict, Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.model.restore import RestoreOptions
from shardlift.model.values import parse_comma_list
from shardlift.restores.service import RestoreService, parse_rename_template
from shardlift.server.bodies import parse_native_body
from shardlift.server.css.schemas import CreateSnapshotBody, LenientBool
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import ClusterDep
from shardlift.server.native.schemas.base import Document, RequestBody, Timestamp, make_nested_field
from shardlift.server.native.schemas.clusters import SnapshotDocument
from shardlift.server.native.schemas.requests import RepositoryName
from shardlift.snapshots.service import SnapshotService

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])


class SnapshotBody(CreateSnapshotBody):
    """A request to create a snapshot."""

    model_config = ConfigDict(extra="forbid")

    repository: RepositoryName = ""


class SnapshotPage(BaseModel):
    """All snapshots of a cluster, newest first."""

    total: int = Field(description="Count")
    snapshots: list[SnapshotDocument] = Field(description="All items")
    errors: dict[str, str] = Field(description="The error of each repository that could not be read, by its name")


class RotationDocument(Document):
    """A snapshot repository that was rotated to a new storage location."""

    repository: str = Field(description="Repository name, which is unchanged")
    location: str = Field(description="Where new snapshots are stored")
    archive: str = Field(description="The read-only repository with the earlier snapshots")


class RotationPage(BaseModel):
    """The result of rotating a cluster's snapshot repositories."""

    rotated: list[RotationDocument] = Field(description="Empty if no repository needed rotation")


class RestoreBody(RequestBody):
    """A request to restore a snapshot, specifying the indices, the target cluster and any new names."""

    into: str = Field(default="", description="Name or ID of another cluster of the project that has the repository")
    indices: str = Field(default="", description="Names and patterns, separated by commas, such as `*,-logs-*`")
    rename: str = Field(default="", description="The new names, such as `restored-*`, where `*` is the old name")
    replace: LenientBool = Field(default=False, description="Overwrite existing indices, after a safety snapshot")
    global_state: LenientBool = Field(
        default=False, description="Replace the global state, and all feature states except `security`"
    )
    feature_states: str = Field(default="", description="Elasticsearch feature states to replace, separated by commas")
    repository: RepositoryName = ""
    confirm: str = Field(default="", max_length=128, description="Name of the target cluster; required to replace")


class ObjectDocument(Document):
    """A template, pipeline, stored script, lifecycle policy or alias."""

    kind: str = Field(description="Such as `ingest_pipeline`, `index_template` or `alias`")
    name: str = Field(description="Name")


class MissingDocument(ObjectDocument):
    """A dependency that the restore could not provide, but that your application may need."""

    reason: str = Field(description="Why it is missing")
    remedy: str = Field(description="What to do, with the request or command")


class SuspensionDocument(Document):
    """A lifecycle policy that was suspended for a restored index to keep it from deleting that index."""

    index: str = Field(description="The restored index")
    policy: str = Field(description="The ILM or ISM policy")
    resume: str = Field(description="The request that resumes the policy, or two for ISM. It then deletes the index")
    conditions: list[str] = Field(description="Conditions of the deletion that Shardlift cannot evaluate")
    is_write_index: bool = Field(description="Whether its alias or data stream no longer rolls over")


class UnmanagedIndexDocument(Document):
    """A restored index that cannot continue its ISM policy, and has none."""

    index: str = Field(description="The restored index")
    policy: str = Field(description="The policy that it had; empty if that is unknown")
    reason: str = Field(description="Why it cannot continue")
    is_write_index: bool = Field(description="Whether its alias or data stream no longer rolls over")


class DroppedFilterDocument(Document):
    """An allocation filter that a restored index has lost, because no node meets it."""

    index: str = Field(description="The restored index")
    setting: str = Field(description="Such as `index.routing.allocation.require.box_type`")
    value: str = Field(description="Its value in the snapshot")


class BegunDocument(Document):
    """A restore that the engine has accepted."""

    snapshot: str = Field(description="Name of the snapshot")
    cluster_id: str = make_nested_field("target.id", "The cluster that restores it")
    cluster: str = make_nested_field("target.name", "Name")
    indices: dict[str, str] = make_nested_field("plan.indices", "The new name of each index, by its old one")
    aliases: bool = Field(validation_alias="has_aliases", description="Whether they get their aliases")
    total_bytes: int | None = make_nested_field("plan.bytes", "Size of their primaries; null if unknown")
    left_out: list[str] = make_nested_field("plan.left_out", "System indices that the request matches")
    replaced: list[str] = make_nested_field("plan.replaced", "Existing indices that it overwrites")
    global_state: bool = make_nested_field("plan.global_state", "Whether it replaced the global state")
    feature_states: list[str] = make_nested_field("plan.feature_states", "Feature states that it replaces")
    safety_snapshot: str | None = Field(description="The snapshot of what it replaces; null if there is none")
    unsaved: list[str] = Field(description="Replaced indices that cannot be restored from the safety snapshot")
    created: list[ObjectDocument] = make_nested_field(
        "report.created", "Objects that were missing in the target, and were created"
    )
    missing: list[MissingDocument] = make_nested_field("report.missing", "What the application may still be missing")
    overwritten: list[ObjectDocument] = make_nested_field(
        "report.overwritten", "Built-in objects of a new cluster that it gave the original cluster's definition"
    )
    differences: list[MissingDocument] = make_nested_field(
        "report.differences", "Settings, objects and feature states that differ from the original cluster"
    )
    is_compared: bool = make_nested_field("report.is_compared", "Whether it ended with a comparison with the original")
    not_needed: list[ObjectDocument] = make_nested_field(
        "report.not_needed", "Saved objects that these indices do not need"
    )
    suspended: list[SuspensionDocument] = make_nested_field("report.suspended", "Lifecycle policies that it suspended")
    unmanaged: list[UnmanagedIndexDocument] = make_nested_field("report.unmanaged", "Indices that lost their policy")
    dropped_filters: list[DroppedFilterDocument] = make_nested_field(
        "report.dropped_filters", "Allocation filters that it dropped"
    )
    warnings: list[str] = make_nested_field("report.warnings", "What it skipped or could not check")
    commands: list[str] = make_nested_field("report.commands", "The commands and requests in its remedies and warnings")


class RestoredIndex(Document):
    """The restore progress of one index."""

    index: str = Field(description="Its name in this cluster")
    shards: int = Field(description="Number of primaries")
    left: int = Field(description="Number of primaries that have not started")
    failed: int = Field(description="Number of primaries that failed")
    done_bytes: int = Field(description="Bytes that the nodes have read from the repository")
    problem: str = Field(description="The engine's failure message, if any")
    cause: str = Field(description="Shardlift's explanation of the failure, if it has one")


class RestoreDocument(Document):
    """The status of a snapshot restore, with the progress of each index."""

    snapshot: str = Field(description="Name of the snapshot")
    status: Literal["RUNNING", "SUCCESS", "FAILED"] = Field(description="FAILED: only failed shards are left")
    started_at: Timestamp | None = Field(
        description="Start of the latest index; ISO 8601, UTC; null until one has started"
    )
    indices: list[RestoredIndex] = Field(
        description="An index is no longer listed once its primaries have relocated or restarted"
    )


class RestorePage(Document):
    """The running and finished snapshot restores of a cluster."""

    restores: list[RestoreDocument] = Field(description="Unfinished restores first, then newest first")
    indices: list[str] = Field(
        description="All indices in the cluster, to distinguish a relocated index from a deleted one"
    )


@router.get("/snapshots", summary="The cluster's snapshots")
@authorize_as(Permission.READ)
async def list_snapshots(caller: ClusterDep) -> SnapshotPage:
    """List the snapshots of all repositories, newest first. In a large listing, only the newest have `indices`."""
    listing = await caller.service.snapshots.read_listing(caller.cluster)
    return SnapshotPage(total=len(listing.snapshots), snapshots=listing.snapshots, errors=listing.errors)


@router.get("/snapshots/{snapshot}", summary="One snapshot")
@authorize_as(Permission.READ)
async def show_snapshot(
    caller: ClusterDep, snapshot: Annotated[str, Path(description="Name of the snapshot, or its ID")]
) -> SnapshotDocument:
    """Return a snapshot. By its name, this is cheap enough to poll. It has `indices` once it has ended."""
    return SnapshotDocument.model_validate(await caller.service.snapshots.load(caller.cluster, snapshot))


@router.post("/snapshots", summary="Takes a snapshot", status_code=202, openapi_extra=build_body_spec(SnapshotBody))
@authorize_as(SnapshotService.create)
async def take_snapshot(caller: ClusterDep) -> SnapshotDocument:
    """Start a snapshot.

    The request does not wait for the snapshot to finish. Get the snapshot by its name to check its status.
    """
    body = parse_native_body(SnapshotBody, caller.body)
    snapshot = await caller.service.snapshots.create(
        caller.cluster, body.name, description=body.description, indices=body.indices, repository=body.repository
    )
    return SnapshotDocument.model_validate(snapshot)


@router.post("/repositories/rotate", summary="Rotates snapshot repositories after a rollback")
@authorize_as(SnapshotService.rotate)
async def rotate_repositories(caller: ClusterDep) -> RotationPage:
    """Rotate the snapshot repositories after a rollback.

    Each affected repository is reconfigured to store new snapshots in an empty subdirectory. No snapshots are deleted.
    """
    return RotationPage(rotated=await caller.service.snapshots.rotate(caller.cluster))


@router.delete("/snapshots/{snapshot}", summary="Deletes a snapshot")
@authorize_as(SnapshotService.delete)
async def remove_snapshot(
    caller: ClusterDep, snapshot: Annotated[str, Path(description="ID of the snapshot, or its name")]
) -> SnapshotPage:
    """Delete a snapshot, stopping it if it is running, and return the remaining snapshots."""
    await caller.service.snapshots.delete(caller.cluster, snapshot)
    return await list_snapshots(caller)


@router.post(
    "/snapshots/{snapshot}/restore",
    summary="Restores a snapshot",
    status_code=202,
    openapi_extra=build_body_spec(RestoreBody),
)
@authorize_as(RestoreService.start_restore)
async def restore_snapshot(
    caller: ClusterDep, snapshot: Annotated[str, Path(description="ID of the snapshot, or its name")]
) -> BegunDocument:
    """Start restoring a snapshot.

    Missing templates, pipelines, scripts, policies and aliases are recreated. Only administrators may overwrite
    anything that already exists.

    The request does not wait for the engine to copy the shards. List the target cluster's restores to check the status.
    """
    body = parse_native_body(RestoreBody, caller.body)
    options = RestoreOptions(
        body.replace, body.global_state, tuple(parse_comma_list(body.feature_states)), body.confirm
    )
    renaming = parse_rename_template(body.rename)
    started = await caller.service.restores.start_restore(
        caller.cluster,
        snapshot,
        into=body.into,
        indices=body.indices,
        renaming=renaming,
        options=options,
        safety_repository=body.repository,
    )
    return BegunDocument.model_validate(started)


@router.get("/restores", summary="Status of the restores into the cluster")
@authorize_as(RestoreService.list_restores)
async def list_restores(caller: ClusterDep) -> RestorePage:
    """List the restores into a cluster as the engine currently reports them, regardless of who started them."""
    return RestorePage.model_validate(await caller.service.restores.list_restores(caller.cluster))
