"""Parameters and request bodies of the CSS API, and its error body."""

import re
from typing import Annotated, Literal

from fastapi import Query
from pydantic import AliasChoices, BaseModel, BeforeValidator, Field

from shardlift.server.names import IntegerValidator, PageSize, StartIndex

_AGENCY = re.compile(r"[A-Za-z0-9_-]{1,64}")
IMAGE_REF = r"^[A-Za-z0-9._:-]{1,128}$"

Start = Annotated[
    StartIndex | None, IntegerValidator, Query(description="1-based index of the first item; 1 by default")
]
Offset = Annotated[StartIndex | None, IntegerValidator, Query(description="Alias of `start`")]
Limit = Annotated[PageSize, IntegerValidator, Query(description="Items per page")]


class ErrorBody(BaseModel):
    """An error response from the CSS API.

    The error is repeated under four keys, because different clients read different keys.
    """

    error_code: str = Field(
        description="CSS.xxxx, or APIGW.0301 for an invalid signature or token", examples=["CSS.0001"]
    )
    error_msg: str = Field(description="The problem and its remedy", examples=["Incorrect parameters."])
    errCode: str = Field(description="The same as error_code")  # noqa: N815  # name in the CSS API
    externalMessage: str = Field(description="`error_code : error_msg`")  # noqa: N815  # name in the CSS API


def _parse_bool(value: object) -> object:
    """Accept JSON booleans, and the strings `true` and `false` that some clients send."""
    if isinstance(value, bool):
        return value
    if value in ("true", "false"):
        return value == "true"
    raise ValueError("must be true or false")


def _validate_agency_name(value: object) -> object:
    if isinstance(value, str) and _AGENCY.fullmatch(value):
        return value
    raise ValueError("must be 1 to 64 letters, digits, _ or -")


_AGENCY_DESCRIPTION = (
    "Agency name: at most 64 letters, digits, _ and -; must be one of the project's agencies, if it has any. CSS and "
    "the emulator require it"
)
LenientBool = Annotated[bool, BeforeValidator(_parse_bool, json_schema_input_type=bool)]
Agency = Annotated[str, BeforeValidator(_validate_agency_name, json_schema_input_type=str)]


class UpgradeCoreBody(BaseModel):
    """The request for an upgrade. Unknown keys are ignored."""

    target_image_id: str = Field(pattern=IMAGE_REF, description="Target image ID, from the list of target images")
    upgrade_type: Literal["same", "cross", "cross-engine", "crossEngine"] = Field(
        description="same: a newer image of the same version; cross: a different version of the same engine; "
        "cross-engine: from Elasticsearch to OpenSearch"
    )
    indices_backup_check: LenientBool = Field(
        default=True, description="Refuse unless every index is in a successful snapshot"
    )
    agency: Agency | None = Field(default=None, description=_AGENCY_DESCRIPTION)
    cluster_load_check: LenientBool = Field(
        default=False,
        validation_alias=AliasChoices("cluster_load_check", "check_load"),
        description="Refuse while the nodes are under load. Some CSS SDK versions call it `check_load`.",
    )
    batch_size: int = Field(
        default=1,
        ge=1,
        le=1000,
        strict=True,
        description="Maximum number of nodes to upgrade at the same time. Nodes that stop together keep their data",
    )


class AzMigrateBody(BaseModel):
    """The request for a zone change. Unknown keys are ignored."""

    source_az: str = Field(min_length=1, max_length=1024, description="Current zone of the nodes")
    target_az: str = Field(
        min_length=1,
        max_length=1024,
        description="Target zone; for multi_az_change all target zones, separated by commas",
    )
    migrate_type: Literal["az_migrate", "multi_az_change"] = Field(
        description="az_migrate: from one zone to another; multi_az_change: spread evenly across several zones"
    )
    agency: Agency | None = Field(default=None, description=_AGENCY_DESCRIPTION)
    indices_backup_check: LenientBool = Field(
        default=True, description="Refuse unless every index is in a successful snapshot"
    )


class CssRestartBody(BaseModel):
    """The nodes to restart. If the request has no body, all nodes are restarted."""

    type: Literal["role", "node", "az"] = Field(default="role", description="The type of selector in `value`")
    value: str = Field(
        default="all",
        min_length=1,
        max_length=8192,
        description="Node types (`all` for every node), node IDs or names, or zones, separated by commas",
    )


class RetryBody(BaseModel):
    """A retry request body, for clients that do not send `retry_mode` as a query parameter."""

    retry_mode: Literal["abort"] | None = Field(default=None, description="abort: end the task instead of retrying it")


class CreateSnapshotBody(BaseModel):
    """The snapshot's name and contents."""

    name: str = Field(description="4 to 64 lowercase letters, digits, - and _, starting with a letter")
    description: str = Field(default="", description="Up to 256 characters")
    indices: str = Field(default="", description="Names and patterns of indices, separated by commas; all by default")
