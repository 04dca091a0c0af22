"""Native API routes for snapshots and restores."""

from __future__ import annotations

from typing import Annotated, Literal

from fastapi import APIRouter, Path
from pydantic import BaseModel, ConfigDict, Field

from shardlift.access.rights import Right, serves
from shardlift.model.restore import RestoreOptions
from shardlift.model.values import listed
from shardlift.server.bodies import native_parsed
from shardlift.server.css.schemas import CreateSnapshotBody, Truth
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfCluster
from shardlift.server.native.schemas.base import Body, Document, Moment, read_from
from shardlift.server.native.schemas.clusters import SnapshotDocument
from shardlift.work.restores import Restores, renaming_of
from shardlift.work.snapshots import Snapshots

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])


class SnapshotBody(CreateSnapshotBody):
    """A new snapshot."""

    model_config = ConfigDict(extra="forbid")


class SnapshotPage(BaseModel):
    """All snapshots of a cluster, newest first."""

    total: int = Field(description="Count")
    snapshots: list[SnapshotDocument] = Field(description="All items")


class RotationDocument(Document):
    """A repository with a new location."""

    repository: str = Field(description="Repository name, which is unchanged")
    location: str = Field(description="Where new snapshots are stored")
    archive: str = Field(description="The read-only repository with the earlier snapshots")


class RotationPage(BaseModel):
    """The result of a rotation."""

    rotated: list[RotationDocument] = Field(description="Empty if no repository needed rotation")


class RestoreBody(Body):
    """What to restore, where, and under which names."""

    into: str = Field(default="", description="Name or ID of another cluster of the project that has the repository")
    indices: str = Field(default="", description="Names and patterns, separated by commas, such as `*,-logs-*`")
    rename: str = Field(default="", description="The new names, such as `restored-*`, where `*` is the old name")
    replace: Truth = Field(default=False, description="Overwrite existing indices, after a safety snapshot")
    global_state: Truth = Field(
        default=False, description="Replace the global state, and all feature states except `security`"
    )
    feature_states: str = Field(default="", description="Elasticsearch feature states to replace, separated by commas")
    confirm: str = Field(default="", max_length=128, description="Name of the target cluster; required to replace")


class ObjectDocument(Document):
    """A template, pipeline, stored script, lifecycle policy or alias."""

    kind: str = Field(description="Such as `ingest_pipeline`, `index_template` or `alias`")
    name: str = Field(description="Name")


class MissingDocument(ObjectDocument):
    """Something that the application may need, and that the restore could not provide."""

    reason: str = Field(description="Why it is missing")
    remedy: str = Field(description="What to do, with the request or command")


class SuspensionDocument(Document):
    """A lifecycle policy that would have deleted a restored index."""

    index: str = Field(description="The restored index")
    policy: str = Field(description="The ILM or ISM policy")
    resume: str = Field(description="The request that resumes the policy, which then deletes the index")


class BegunDocument(Document):
    """A restore that the engine has accepted."""

    snapshot: str = Field(description="Name of the snapshot")
    cluster_id: str = read_from("target.id", "The cluster that restores it")
    cluster: str = read_from("target.name", "Name")
    indices: dict[str, str] = read_from("plan.indices", "The new name of each index, by its old one")
    aliases: bool = Field(validation_alias="has_aliases", description="Whether they get their aliases")
    total_bytes: int | None = read_from("plan.bytes", "Size of their primaries; null if unknown")
    left_out: list[str] = read_from("plan.left_out", "System indices that the request matches")
    replaced: list[str] = read_from("plan.replaced", "Existing indices that it overwrites")
    global_state: bool = read_from("plan.global_state", "Whether it replaced the global state")
    feature_states: list[str] = read_from("plan.feature_states", "Feature states that it replaces")
    safety_snapshot: str | None = Field(description="The snapshot of what it replaces; null if there is none")
    unsaved: list[str] = Field(description="Replaced indices that cannot be restored from the safety snapshot")
    created: list[ObjectDocument] = read_from(
        "report.created", "Objects that were missing in the target, and were created"
    )
    missing: list[MissingDocument] = read_from("report.missing", "What the application may still be missing")
    not_needed: list[ObjectDocument] = read_from("report.not_needed", "Saved objects that these indices do not need")
    suspended: list[SuspensionDocument] = read_from("report.suspended", "Lifecycle policies that it suspended")
    warnings: list[str] = read_from("report.warnings", "What it skipped or could not check")
    commands: list[str] = read_from("report.commands", "The commands and requests in its remedies and warnings")


class RestoredIndex(Document):
    """An index that comes from a snapshot."""

    index: str = Field(description="Its name in this cluster")
    shards: int = Field(description="Number of primaries")
    left: int = Field(description="Number of primaries that have not started")
    failed: int = Field(description="Number of primaries that failed")
    done_bytes: int = Field(description="Bytes that the nodes have read from the repository")
    problem: str = Field(description="The engine's failure message, if any")


class RestoreDocument(Document):
    """The indices that come from one snapshot."""

    snapshot: str = Field(description="Name of the snapshot")
    status: Literal["RUNNING", "SUCCESS", "FAILED"] = Field(description="FAILED: only failed shards are left")
    started_at: Moment | None = Field(
        description="Start of the latest index; ISO 8601, UTC; null until one has started"
    )
    indices: list[RestoredIndex] = Field(
        description="An index is no longer listed once its primaries have relocated or restarted"
    )


class RestorePage(Document):
    """The restores into a cluster."""

    restores: list[RestoreDocument] = Field(description="Unfinished restores first, then newest first")
    indices: list[str] = Field(
        description="All indices in the cluster, to distinguish a relocated index from a deleted one"
    )


@router.get("/snapshots", summary="The cluster's snapshots")
@serves(Right.READ)
async def list_snapshots(found: OfCluster) -> SnapshotPage:
    """All snapshots in Shardlift's repository, newest first."""
    snapshots = await found.service.snapshots.list(found.cluster)
    return SnapshotPage(total=len(snapshots), snapshots=snapshots)


@router.post("/snapshots", summary="Takes a snapshot", status_code=202, openapi_extra=body_of(SnapshotBody))
@serves(Snapshots.create)
async def take_snapshot(found: OfCluster) -> SnapshotDocument:
    """Responds while the snapshot is running; the snapshot list shows when it has finished."""
    body = native_parsed(SnapshotBody, found.body)
    made = await found.service.snapshots.create(
        found.cluster, body.name, description=body.description, indices=body.indices
    )
    return SnapshotDocument.model_validate(made)


@router.post("/repositories/rotate", summary="Rotates snapshot repositories after a rollback")
@serves(Snapshots.rotate)
async def rotate_repositories(found: OfCluster) -> RotationPage:
    """Points each affected repository at an empty subdirectory. Deletes no snapshot."""
    return RotationPage(rotated=await found.service.snapshots.rotate(found.cluster))


@router.delete("/snapshots/{snapshot}", summary="Deletes a snapshot")
@serves(Snapshots.delete)
async def remove_snapshot(
    found: OfCluster, snapshot: Annotated[str, Path(description="ID of the snapshot, or its name")]
) -> SnapshotPage:
    """Also stops a running snapshot. Returns the remaining snapshots."""
    await found.service.snapshots.delete(found.cluster, snapshot)
    return await list_snapshots(found)


@router.post(
    "/snapshots/{snapshot}/restore", summary="Restores a snapshot", status_code=202, openapi_extra=body_of(RestoreBody)
)
@serves(Restores.begin)
async def restore_snapshot(
    found: OfCluster, snapshot: Annotated[str, Path(description="ID of the snapshot, or its name")]
) -> BegunDocument:
    """Recreates missing templates, pipelines, scripts, policies and aliases. Only administrators may replace anything.

    Responds while the engine copies the shards; the target's restores show the end.
    """
    body = native_parsed(RestoreBody, found.body)
    options = RestoreOptions(body.replace, body.global_state, tuple(listed(body.feature_states)), body.confirm)
    renaming = renaming_of(body.rename)
    begun = await found.service.restores.begin(
        found.cluster, snapshot, into=body.into, indices=body.indices, renaming=renaming, options=options
    )
    return BegunDocument.model_validate(begun)


@router.get("/restores", summary="Status of the restores into the cluster")
@serves(Restores.standings)
async def list_restores(found: OfCluster) -> RestorePage:
    """As currently reported by the engine, regardless of who started them."""
    return RestorePage.model_validate(await found.service.restores.standings(found.cluster))
