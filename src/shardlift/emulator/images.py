"""Emulator-only images: patches for the upgrade type `same`, and custom images with production names."""

from __future__ import annotations

import hashlib
import itertools
import re
import uuid
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from shardlift.errors import UsageError
from shardlift.model import Image
from shardlift.releases.plain import plain_release

_OWN = re.compile(
    r"(?P<name>(?P<version>(?P<major>\d{1,2})\.\d{1,3}\.\d{1,3})_[\w.-]{1,40})(=(?P<id>[\w-]{1,64}))?", re.ASCII
)
_FIRST_ELASTICSEARCH = 5
_OWN_PRIORITY = 2000  # higher than any bundled or added image


def patch_of(present: Image, images: Sequence[Image], now: datetime) -> Image:
    """Create a newer image with the same engine version and archive as the given one."""
    alike = [image for image in images if image.reference == present.reference]
    taken = {image.display_name for image in images}
    names = ((number, f"{present.version}_1.{number}.0_{now:%m%d}") for number in itertools.count(len(alike)))
    number, name = next(one for one in names if one[1] not in taken)
    return replace(
        present,
        id=str(uuid.uuid4()),
        display_name=name,
        description=f"Patch {number} of {present.reference}, for tests in the emulator",
        priority=max(image.priority for image in (present, *alike)) + 1,
    )


def own_images(texts: Sequence[str], images: Sequence[Image]) -> list[Image]:
    """Build an image from each `NAME` or `NAME=ID` string, treating later entries as newer.

    Raises UsageError for an invalid name.
    """
    return [_own(text, images, _OWN_PRIORITY + place) for place, text in enumerate(texts)]


def _own(text: str, images: Sequence[Image], priority: int) -> Image:
    found = _OWN.fullmatch(text)
    if found is None:
        raise UsageError(
            f"{text!r} is not a valid image name",
            field="images",
            value=text,
            remedy="use the CSS format, with the version first: 7.10.2_24.3.0_0910, or 7.10.2_24.3.0_0910=ID",
        )
    name = found["name"]
    reference = f"{'elasticsearch' if int(found['major']) >= _FIRST_ELASTICSEARCH else 'opensearch'}:{found['version']}"
    base = next((image for image in images if image.reference == reference), None)
    if base is None:
        plain = plain_release(reference)
        assert plain is not None, "it has a whole version"
        base = replace(plain, path="simulated", sha256=hashlib.sha256(name.encode()).hexdigest())
    known = next((image.id for image in images if image.display_name == name), None)
    image_id = found["id"] or known or str(uuid.uuid5(uuid.NAMESPACE_OID, name))
    return replace(base, id=image_id, display_name=name, description=f"{reference}, for tests", priority=priority)
