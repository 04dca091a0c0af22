"""Completeness checks for the output of `docker save`. Performs no I/O.

With the containerd image store, a pull skips layers that another image has already unpacked. The image then runs and
`docker save` succeeds, but the archive lacks those layers.
"""

from pydantic import BaseModel, Field, TypeAdapter, ValidationError

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import AgentResponse
from shardlift.messages.remedy import advise

_BLOBS = "blobs/sha256/"  # since Docker 25, and with the containerd store; older formats are complete or not written


class _ManifestEntry(BaseModel):
    config: str = Field(alias="Config")
    layers: list[str] = Field(alias="Layers", min_length=1)


_MANIFEST = TypeAdapter(list[_ManifestEntry])


def find_archive_defect(listing: AgentResponse) -> str:
    """Describe the defect in an image archive, or return an empty string if the archive is complete.

    `listing` is the output of the agent's "list-image" subcommand.
    """
    try:
        entries = _MANIFEST.validate_json(listing.get_value("manifest"))
    except ValidationError:
        entries = []
    if not entries:
        return "it lists no layers"
    needed = {name for entry in entries for name in (entry.config, *entry.layers) if name.startswith(_BLOBS)}
    intact = {row[0] for row in listing.get_rows("blob") if row[0] == _BLOBS + row[-1]}
    return f"only {len(needed & intact)} of its {len(needed)} blobs are present and intact" if needed - intact else ""


def require_complete_archive(image: str, listing: AgentResponse) -> None:
    if defect := find_archive_defect(listing):
        raise DriverError(
            f"Docker exports an incomplete archive of the image {image}: {defect}",
            remedy=advise(
                "export that image with `docker save` on another host, and import it here with `docker load`"
            ),
        )
