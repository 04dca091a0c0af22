"""Native API routes for rebuilding indices that a newer version cannot open."""

from fastapi import APIRouter
from pydantic import Field

from shardlift.access.permissions import authorize_as
from shardlift.model.requests import Control
from shardlift.reindex.service import ReindexService
from shardlift.server.bodies import parse_native_body
from shardlift.server.css.schemas import LenientBool
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import ClusterDep
from shardlift.server.native.operations import OperationDocument
from shardlift.server.native.schemas.base import Document, ImageRef, RequestBody
from shardlift.server.native.schemas.checks import FindingDocument
from shardlift.server.native.schemas.requests import IndexNames, RepositoryName
from shardlift.service.service import Service
from shardlift.service.tasks.rebuilds import Rebuilds

router = APIRouter(prefix="/api/v1/clusters/{cluster}/reindex", tags=["native"])


class ReindexBody(RequestBody):
    """The image to rebuild indices for."""

    image: ImageRef = Field(description="Image that must be able to open all indices")
    system_indices: LenientBool = Field(
        default=False,
        description="Also rebuild OpenSearch's system and plugin indices, under their own names. Stop Dashboards first",
    )
    snapshot: LenientBool = Field(default=True, description="false waives the snapshot before the rebuild")
    repository: RepositoryName = ""


class StartReindexBody(ReindexBody):
    """A request to rebuild indices."""

    confirmed_indices: IndexNames | None = Field(
        default=None, description="Refuse if any other index would be rebuilt; null allows any index"
    )


class RebuildDocument(Document):
    """An index that Shardlift can rebuild."""

    index: str = Field(description="Its name, which becomes an alias of the new index unless that has the same name")
    new: str | None = Field(description="Name of the new index; null if Shardlift only deletes the old one")
    size_bytes: int | None = Field(description="Size of all its shard copies; null if unknown")
    data_stream: str | None = Field(description="The data stream that it belongs to; null for none")
    blocks_writes: bool = Field(description="Whether it is read-only until the new index is complete")
    rollover: str | None = Field(description="The alias or data stream that is rolled over first; null for none")


class ReindexPlanDocument(Document):
    """The indices that the image cannot open. Nothing was changed."""

    rebuilds: list[RebuildDocument] = Field(description="Those that Shardlift can rebuild, in this order")
    findings: list[FindingDocument] = Field(description="Those that it cannot rebuild, and what to do")
    warnings: list[FindingDocument] = Field(description="What to do before the rebuild, such as extending a role")
    not_in_snapshot: list[str] | None = Field(
        description="Without `repository`: the indices to rebuild that are in no snapshot; null if that is unknown"
    )
    repository: str = Field(description="Where the snapshot before the rebuild goes; empty if none is taken")
    snapshot_blocker: FindingDocument | None = Field(description="Why that snapshot is impossible, which blocks")
    renamed: dict[str, str] = Field(description="The name of each index that is already rebuilt, by its original name")


@router.post(
    "/checks", summary="Lists the indices that an image cannot open", openapi_extra=build_body_spec(ReindexBody)
)
@authorize_as(ReindexService.start)
async def check_reindex(caller: ClusterDep) -> ReindexPlanDocument:
    """List the indices that the target image cannot open. Only for administrators. Makes no changes."""
    body = parse_native_body(ReindexBody, caller.body)
    image = caller.service.backend.get_target_image(caller.cluster, body.image)
    options = body.model_dump(exclude={"image"})
    return ReindexPlanDocument.model_validate(await caller.service.reindexing.plan(caller.cluster, image, **options))


@router.post("", summary="Rebuilds these indices", status_code=202, openapi_extra=build_body_spec(StartReindexBody))
@authorize_as(ReindexService.start)
async def begin_reindex(caller: ClusterDep) -> OperationDocument:
    """Start rebuilding the indices that the target image cannot open.

    Only for administrators. Takes a snapshot first. Deletes each old index once the new one is verified to be
    complete.
    """
    body = parse_native_body(StartReindexBody, caller.body)
    image = caller.service.backend.get_target_image(caller.cluster, body.image)
    options = body.model_dump(exclude={"image"})
    return OperationDocument.model_validate(await caller.service.reindexing.start(caller.cluster, image, **options))


@router.get("", summary="Shows the running or latest rebuild")
@authorize_as(Rebuilds.show_latest)
async def show_reindex(caller: ClusterDep) -> OperationDocument:
    """Return the latest rebuild that was not part of an upgrade. It is `RUNNING` until its cleanup ends."""
    return OperationDocument.model_validate(await caller.service.rebuilds.show_latest(caller.cluster))


@router.post("/abort", summary="Stops the running rebuild", status_code=202)
@authorize_as(Service.control)
async def abort_reindex(caller: ClusterDep) -> OperationDocument:
    """Stop the rebuild. It ends once its indices accept writes again. Those that are already rebuilt stay so."""
    service = caller.service
    await service.control(Control.ABORT, (await service.rebuilds.load_running(caller.cluster)).id)
    return OperationDocument.model_validate(await service.rebuilds.show_latest(caller.cluster))
