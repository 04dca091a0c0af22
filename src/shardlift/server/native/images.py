"""Native API routes for engine images."""

from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.model import Image
from shardlift.releases.references import add_known_releases
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep
from shardlift.server.native.operations import OperationDocument
from shardlift.server.native.schemas.base import ImageDocument, RequestBody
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


class AddImageBody(RequestBody):
    """A custom image."""

    file: str = Field(
        min_length=1,
        max_length=4096,
        description="Absolute path on the server's machine: an engine archive, a .toml file that describes one, or a "
        "package (.deb, .rpm) or plugin (.zip) of a known release",
    )
    description: str | None = Field(default=None, max_length=1000, description="One-line description")


@router.get("", summary="Engine images in the catalog")
@authorize_as(Permission.READ)
async def list_images(caller: CallerDep) -> StoredImagePage:
    """List all engine images, most recommended first."""
    images = await _build_image_documents(caller, caller.service.backend.list_images())
    return StoredImagePage(total=len(images), images=images)


@router.get("/{image}", summary="An engine image")
@authorize_as(Permission.READ)
async def show_image(caller: CallerDep, image: ImageRef) -> StoredImageDocument:
    """Return an engine image, or 404 if it is neither in the catalog nor the ID of a known release."""
    backend = caller.service.backend
    # Clients look up the default target of a check here, which need not be in the catalog.
    known = next((release for release in add_known_releases(backend.list_images()) if release.id == image), None)
    return (await _build_image_documents(caller, [known or backend.get_image(image)]))[0]


@router.post("", summary="Adds an image to the catalog", status_code=201, openapi_extra=build_body_spec(AddImageBody))
@authorize_as(ImageFiles.add)
async def add_image(caller: CallerDep) -> StoredImageDocument:
    """Add a custom image to the catalog from a file.

    Only for the owner of the state directory, because the server reads this file with its own permissions, and nodes
    run its contents.
    """
    body = parse_native_body(AddImageBody, caller.body)
    image = await caller.service.image_files.add(body.file, body.description)
    return (await _build_image_documents(caller, [image]))[0]


@router.post("/refresh", summary="Checks for new releases")
@authorize_as(ImageFiles.fetch_newer_releases)
async def refresh_images(caller: CallerDep) -> NewReleases:
    """Check the Maven repository for new releases.

    Only for administrators. Makes no changes. Returns 502 if the repository does not respond.
    """
    return NewReleases(
        releases=list(await caller.service.image_files.fetch_newer_releases(caller.service.backend.list_images()))
    )


@router.post("/{image}/pull", summary="Downloads an image", status_code=202)
@authorize_as(Service.start_image_pull)
async def pull_image(caller: CallerDep, image: ImageRef) -> OperationDocument:
    """Download an image in a background operation.

    Only for administrators. The operation reports its progress, verifies the digest and unpacks the engine.
    """
    return OperationDocument.model_validate(caller.service.start_image_pull(image))


async def _build_image_documents(caller: Caller, images: Sequence[Image]) -> list[StoredImageDocument]:
    files = caller.service.image_files
    pulled = await files.list_pulled_image_ids(images)
    extras = await files.list_packages_and_plugins(images)
    documents = [StoredImageDocument.from_image(image) for image in images]
    return [
        doc.model_copy(update={"pulled": doc.image_id in pulled, "extras": list(extras[doc.image_id])})
        for doc in documents
    ]
