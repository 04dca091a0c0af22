"""Base classes and field types shared by the native API's request and response models."""

import re
from datetime import UTC, date, datetime
from typing import Annotated, Any, Literal, Self

from pydantic import AliasPath, BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer

from shardlift.model import Image
from shardlift.model.values import InvalidValueError, require_short_input
from shardlift.model.values.releases import normalize_release
from shardlift.releases.dates import find_release_date
from shardlift.server.css.schemas import IMAGE_REF
from shardlift.server.names import normalize_upgrade_type


def format_iso_time(at: datetime | None) -> str | None:
    """Format a time as ISO 8601 in UTC with milliseconds, such as `2023-01-05T02:23:39.120Z`."""
    return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z") if at else None


Timestamp = Annotated[datetime, PlainSerializer(format_iso_time, return_type=str)]


class RequestBody(BaseModel):
    """Base class for request bodies that reject unknown fields."""

    model_config = ConfigDict(extra="forbid")


def make_nested_field(path: str, description: str, **options: Any) -> Any:
    """Return a field whose value is a nested attribute, such as `check.plan`."""
    return Field(validation_alias=AliasPath(*path.split(".")), description=description, **options)


class Document(BaseModel):
    """Base class for responses. Each field is read from the domain object's attribute of that name or alias."""

    model_config = ConfigDict(from_attributes=True, json_schema_serialization_defaults_required=True, defer_build=True)


def _parse_image_ref(value: object) -> object:
    """Normalize an image reference.

    A value that could be an image name is left for the catalog to resolve, which prefers names to releases.
    """
    if not isinstance(value, str):
        return value
    for text in (require_short_input(value), normalize_release(value)):
        if re.fullmatch(IMAGE_REF, text):
            return text
    raise InvalidValueError(
        f"{require_short_input(value)!r} is not a release", "write it as 3.4, opensearch:3.4.0 or latest"
    )


# An image as users specify it: `OpenSearch 3.4.0`, a display name or an ID.
ImageRef = Annotated[str, BeforeValidator(_parse_image_ref), Field(pattern=IMAGE_REF)]
# `Text` converts a value such as a version to a string. `Count` converts a collection to its length.
UpgradeType = Annotated[
    Literal["same", "cross", "cross-engine", "crossEngine"], BeforeValidator(normalize_upgrade_type)
]
Text = Annotated[str, BeforeValidator(str)]
Count = Annotated[int, BeforeValidator(len)]


class ImageDocument(Document):
    """An engine image."""

    image_id: str = Field(validation_alias="id", description="Its id")
    reference: str = Field(description="Short name", examples=["opensearch:2.19.4"])
    name: str = Field(validation_alias="display_name", description="`{version}_{release}_{MMDD}`")
    description: str = Field(description="Image description")
    engine: str = Field(description="elasticsearch or opensearch")
    version: Text = Field(description="Engine version")
    java: str = Field(description="Supported Java versions", examples=["11-21"])
    size_bytes: int = Field(description="Size of the archive")
    priority: int = Field(description="Priority; higher values are more recommended")
    released: date | None = Field(default=None, description="When the vendor built this release; null if unknown")

    @classmethod
    def from_image(cls, image: Image) -> Self:
        document = cls.model_validate(image)
        document.released = find_release_date(image.engine, image.version)
        document.java = f"{image.java_min}-{image.java_max}"
        return document


class ImagePage(BaseModel):
    total: int = Field(description="Total count")
    images: list[ImageDocument] = Field(description="The images, by priority")
