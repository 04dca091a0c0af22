"""Native API routes for long-running background operations."""

from typing import Annotated, Any, Literal

from fastapi import APIRouter, Path, Query, Request
from pydantic import BeforeValidator, Field

from shardlift.access.permissions import authorize_as
from shardlift.errors import ShardliftError
from shardlift.operations import Operations
from shardlift.server.long_requests import get_stream_limiter, run_until_disconnect
from shardlift.server.names import IntegerValidator
from shardlift.server.native.access import CallerDep
from shardlift.server.native.schemas.base import Document, Timestamp

router = APIRouter(prefix="/api/v1/operations", tags=["native"])


def _serialize_error(error: ShardliftError | None) -> dict[str, object] | None:
    return None if error is None else error.as_dict()


class RebuildResultDocument(Document):
    """An index whose rebuild has ended without an error."""

    index: str = Field(description="Its old name")
    new: str | None = Field(description="Name of the index that now has its documents; null if none has")
    warning: str = Field(description="What an operator must know about it; empty if nothing")


class RebuildSnapshotDocument(Document):
    """A snapshot that a rebuild took before it replaced any index. It never expires."""

    name: str = Field(description="Name of the snapshot")
    repository: str = Field(description="Its repository")


class OperationDocument(Document):
    """A background operation started by a request. Poll it until `status` is no longer RUNNING."""

    operation_id: str = Field(validation_alias="id", description="Operation ID")
    action: str = Field(description="cluster.create, cluster.delete, cluster.reindex, cluster.compare or image.pull")
    subject: str = Field(description="Name of the cluster, or the image")
    status: Literal["RUNNING", "SUCCESS", "FAILED"] = Field(description="Status")
    stage: str = Field(description="The current or last stage")
    done_bytes: int | None = Field(description="Bytes downloaded; null when nothing is downloaded")
    total_bytes: int | None = Field(description="Size of the download; null when unknown")
    done_documents: int | None = Field(description="Documents copied into a new index; null when none is rebuilt")
    total_documents: int | None = Field(description="Documents of the old index")
    results: list[RebuildResultDocument] = Field(description="The indices of a rebuild that has ended")
    snapshots: list[RebuildSnapshotDocument] = Field(description="The snapshots that a rebuild has taken")
    done_queries: int | None = Field(description="Queries completed on one version; null unless it is a comparison")
    total_queries: int | None = Field(description="Total number of queries")
    cluster_id: str | None = Field(description="ID of the new cluster, once it is complete")
    begun_at: Timestamp = Field(description="ISO 8601, UTC")
    ended_at: Timestamp | None = Field(description="ISO 8601, UTC; null while it is running")
    error: Annotated[dict[str, Any] | None, BeforeValidator(_serialize_error)] = Field(
        description="Why it failed, with the keys `error`, `message`, `field`, `value`, `remedy` and `findings`"
    )


@router.get("/{operation_id}", summary="An operation, immediately or when it ends")
@authorize_as(Operations.show)
async def show_operation(
    request: Request,
    caller: CallerDep,
    operation_id: Annotated[str, Path(description="ID of the operation")],
    wait_s: Annotated[
        Annotated[int, Field(ge=0, le=60)], IntegerValidator, Query(description="Seconds to wait for it to end")
    ] = 0,
) -> OperationDocument:
    """Return a background operation, optionally waiting for it to end.

    Only for administrators. Index rebuilds and comparisons can be read from any server. Other operations are visible
    only on the server that runs them.
    """
    operations = caller.service.operations
    operation = await operations.show(operation_id)
    if wait_s > 0 and operation.ended_at is None:
        with get_stream_limiter(request).reserve_slot(caller.project_id):
            operation = await run_until_disconnect(request, operations.show(operation_id, wait_s), otherwise=operation)
    return OperationDocument.model_validate(operation)


@router.delete("/{operation_id}", summary="Aborts an operation")
@authorize_as(Operations.abort)
async def abort_operation(
    caller: CallerDep, operation_id: Annotated[str, Path(description="ID of the operation")]
) -> OperationDocument:
    """Abort a background operation.

    Only for administrators. Responds when the operation has cleaned up. Has no effect on a finished operation.
    """
    return OperationDocument.model_validate(await caller.service.operations.abort(operation_id))
