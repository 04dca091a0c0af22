"""Snapshots and their restores in the native API."""

from __future__ import annotations

from typing import Annotated, Literal

from fastapi import APIRouter, Path
from pydantic import AliasPath, BaseModel, ConfigDict, Field

from shardlift.access.rights import Right, serves
from shardlift.server.bodies import native_parsed
from shardlift.server.css.schemas import CreateSnapshotBody
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfCluster
from shardlift.server.native.schemas import Document, Moment, SnapshotDocument
from shardlift.work.restores import Restores, renaming_of
from shardlift.work.snapshots import Snapshots

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])


class SnapshotBody(CreateSnapshotBody):
    """A new snapshot."""

    model_config = ConfigDict(extra="forbid")


class SnapshotPage(BaseModel):
    """All snapshots of a cluster, newest first."""

    total: int = Field(description="How many")
    snapshots: list[SnapshotDocument] = Field(description="All of them")


class RotationDocument(Document):
    """A repository with a new location."""

    repository: str = Field(description="Repository name, which is unchanged")
    location: str = Field(description="Where new snapshots are stored")
    archive: str = Field(description="The read-only repository with the earlier snapshots")


class RotationPage(BaseModel):
    """The result of a rotation."""

    rotated: list[RotationDocument] = Field(description="Empty if no repository needed rotation")


class RestoreBody(BaseModel):
    """What is restored, where, and under which names."""

    model_config = ConfigDict(extra="forbid")

    into: str = Field(default="", description="Name or id of another cluster of the project that has the repository")
    indices: str = Field(default="", description="Names and patterns, joined by commas, such as `*,-logs-*`")
    rename: str = Field(default="", description="The new names, such as `restored-*`, where `*` is the old name")


class BegunDocument(Document):
    """A restore that the engine has accepted."""

    snapshot: str = Field(description="Name of the snapshot")
    cluster_id: str = Field(validation_alias=AliasPath("target", "id"), description="The cluster that restores it")
    cluster: str = Field(validation_alias=AliasPath("target", "name"), description="Its name")
    indices: dict[str, str] = Field(
        validation_alias=AliasPath("plan", "indices"), description="The new name of each index, by its old one"
    )
    aliases: bool = Field(validation_alias=AliasPath("plan", "aliases"), description="Whether they get their aliases")
    total_bytes: int | None = Field(
        validation_alias=AliasPath("plan", "bytes"), description="Size of their primaries; null if unknown"
    )
    left_out: list[str] = Field(
        validation_alias=AliasPath("plan", "left_out"), description="System indices that the request matches"
    )


class RestoredIndex(Document):
    """An index that comes from a snapshot."""

    index: str = Field(description="Its name in this cluster")
    shards: int = Field(description="How many primaries it has")
    left: int = Field(description="How many of them have not started")
    failed: int = Field(description="How many of those never will")
    done_bytes: int = Field(description="Bytes that the nodes have read from the repository")
    problem: str = Field(description="The engine's words for a failure, if it has any")


class RestoreDocument(Document):
    """The indices that come from one snapshot."""

    snapshot: str = Field(description="Name of the snapshot")
    status: Literal["RUNNING", "SUCCESS", "FAILED"] = Field(description="FAILED: only failed shards are left")
    started_at: Moment | None = Field(description="Of the newest index; ISO 8601, UTC; null until one has begun")
    indices: list[RestoredIndex] = Field(description="An index leaves them once its primaries have moved or restarted")


class RestorePage(Document):
    """The restores into a cluster."""

    restores: list[RestoreDocument] = Field(description="The unfinished ones first, then the newest")
    indices: list[str] = Field(description="All indices of the cluster, to tell a moved one from a deleted one")


@router.get("/snapshots", summary="The cluster's snapshots")
@serves(Right.READ)
async def list_snapshots(found: OfCluster) -> SnapshotPage:
    """All snapshots in Shardlift's repository, newest first."""
    listed = await found.service.snapshots.list(found.cluster)
    return SnapshotPage(total=len(listed), snapshots=listed)


@router.post("/snapshots", summary="Takes a snapshot", status_code=202, openapi_extra=body_of(SnapshotBody))
@serves(Snapshots.create)
async def take_snapshot(found: OfCluster) -> SnapshotDocument:
    """Answers while the snapshot runs; the list shows when it has ended."""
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
    found: OfCluster, snapshot: Annotated[str, Path(description="Id of the snapshot, or its name")]
) -> SnapshotPage:
    """Also stops one that runs. Answers the snapshots that are left."""
    await found.service.snapshots.delete(found.cluster, snapshot)
    return await list_snapshots(found)


@router.post(
    "/snapshots/{snapshot}/restore", summary="Restores a snapshot", status_code=202, openapi_extra=body_of(RestoreBody)
)
@serves(Restores.begin)
async def restore_snapshot(
    found: OfCluster, snapshot: Annotated[str, Path(description="Id of the snapshot, or its name")]
) -> BegunDocument:
    """Overwrites nothing, and leaves out system indices. Answers while it runs; the target's restores show its end."""
    body = native_parsed(RestoreBody, found.body)
    begun = await found.service.restores.begin(
        found.cluster, snapshot, into=body.into, indices=body.indices, renaming=renaming_of(body.rename)
    )
    return BegunDocument.model_validate(begun)


@router.get("/restores", summary="How the restores into the cluster stand")
@serves(Restores.standings)
async def list_restores(found: OfCluster) -> RestorePage:
    """As the engine says it now, whoever has begun them."""
    return RestorePage.model_validate(await found.service.restores.standings(found.cluster))
