"""Native API routes for engine images."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, Field

from shardlift.access.rights import Right, serves
from shardlift.model import Image
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.native.access import SignedIn
from shardlift.server.native.operations import OperationDocument
from shardlift.server.native.schemas.base import Body, ImageDocument
from shardlift.service.home.images import ImageFiles
from shardlift.service.service import Service

router = APIRouter(prefix="/api/v1/images", tags=["native"])

ImageRef = Annotated[str, Path(description="`opensearch:3.4.0`, a name or an ID")]


class StoredImageDocument(ImageDocument):
    """An engine image, and whether the server has its archive."""

    pulled: bool = Field(default=False, description="Whether its verified archive is on the server's machine")
    extras: list[str] = Field(default=[], description="Its packages and plugins that Shardlift can upload to hosts")


class StoredImagePage(BaseModel):
    """All images in the catalog."""

    total: int = Field(description="Total count")
    images: list[StoredImageDocument] = Field(description="The images, by priority")


class NewReleases(BaseModel):
    """Releases that are not in the catalog."""

    releases: list[str] = Field(description="Such as `opensearch:3.8.0`, the newest of each engine first")


class AddImageBody(Body):
    """A custom image."""

    file: str = Field(
        min_length=1,
        max_length=4096,
        description="Absolute path on the server's machine: an engine archive, a .toml file that describes one, or a "
        "package (.deb, .rpm) or plugin (.zip) of a known release",
    )
    description: str | None = Field(default=None, max_length=1000, description="One-line description")


@router.get("", summary="Engine images in the catalog")
@serves(Right.READ)
async def list_images(caller: SignedIn) -> StoredImagePage:
    """All images, the most recommended first."""
    images = await _stored(caller, caller.service.backend.images())
    return StoredImagePage(total=len(images), images=images)


@router.get("/{image}", summary="An engine image")
@serves(Right.READ)
async def show_image(caller: SignedIn, image: ImageRef) -> StoredImageDocument:
    """404 if it is not in the catalog."""
    return (await _stored(caller, [caller.service.backend.image(image)]))[0]


@router.post("", summary="Adds an image to the catalog", status_code=201, openapi_extra=body_of(AddImageBody))
@serves(ImageFiles.add)
async def add_image(caller: SignedIn) -> StoredImageDocument:
    """Only for the owner of the state directory, because the server reads this file with its own permissions, and nodes
    run its contents.
    """
    body = native_parsed(AddImageBody, caller.body)
    return (await _stored(caller, [await caller.service.image_files.add(body.file, body.description)]))[0]


@router.post("/refresh", summary="Checks for new releases")
@serves(ImageFiles.newer)
async def refresh_images(caller: SignedIn) -> NewReleases:
    """Only for administrators. Queries the Maven repository, and makes no changes. 502 if it does not respond."""
    return NewReleases(releases=list(await caller.service.image_files.newer(caller.service.backend.images())))


@router.post("/{image}/pull", summary="Downloads an image", status_code=202)
@serves(Service.begin_pull)
async def pull_image(caller: SignedIn, image: ImageRef) -> OperationDocument:
    """Only for administrators. The operation reports its progress, verifies the digest and unpacks the engine."""
    return OperationDocument.model_validate(caller.service.begin_pull(image))


async def _stored(caller: Caller, images: Sequence[Image]) -> list[StoredImageDocument]:
    files = caller.service.image_files
    pulled, extras = await files.pulled(images), await files.extras(images)
    shown = [StoredImageDocument.of(image) for image in images]
    return [
        one.model_copy(update={"pulled": one.image_id in pulled, "extras": list(extras[one.image_id])}) for one in shown
    ]
