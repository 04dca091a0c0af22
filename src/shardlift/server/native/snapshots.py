"""Snapshots in the native API."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, ConfigDict, Field

from shardlift.access.rights import Right, serves
from shardlift.server.bodies import native_parsed
from shardlift.server.css.schemas import CreateSnapshotBody
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfCluster
from shardlift.server.native.schemas import SnapshotDocument
from shardlift.work.snapshots import Snapshots

router = APIRouter(prefix="/api/v1/clusters/{cluster}/snapshots", tags=["native"])


class SnapshotBody(CreateSnapshotBody):
    """A new snapshot."""

    model_config = ConfigDict(extra="forbid")


class SnapshotPage(BaseModel):
    """All snapshots of a cluster, newest first."""

    total: int = Field(description="How many")
    snapshots: list[SnapshotDocument] = Field(description="All of them")


@router.get("", summary="The cluster's snapshots")
@serves(Right.READ)
async def list_snapshots(found: OfCluster) -> SnapshotPage:
    """All snapshots in Shardlift's repository, newest first."""
    listed = await found.service.snapshots.list(found.cluster)
    return SnapshotPage(total=len(listed), snapshots=listed)


@router.post("", summary="Takes a snapshot", status_code=202, openapi_extra=body_of(SnapshotBody))
@serves(Snapshots.create)
async def take_snapshot(found: OfCluster) -> SnapshotDocument:
    """Answers while the snapshot runs; the list shows when it has ended."""
    body = native_parsed(SnapshotBody, found.body)
    made = await found.service.snapshots.create(
        found.cluster, body.name, description=body.description, indices=body.indices
    )
    return SnapshotDocument.model_validate(made)


@router.delete("/{snapshot}", summary="Deletes a snapshot")
@serves(Snapshots.delete)
async def remove_snapshot(
    found: OfCluster, snapshot: Annotated[str, Path(description="Id of the snapshot, or its name")]
) -> SnapshotPage:
    """Also stops one that runs. Answers the snapshots that are left."""
    await found.service.snapshots.delete(found.cluster, snapshot)
    return await list_snapshots(found)
