"""Images that only the emulator has: patches for the upgrade type `same`, and those with names from production."""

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
_OWN_PRIORITY = 2000  # above all that are shipped or added


def patch_of(present: Image, images: Sequence[Image], now: datetime) -> Image:
    """Return a newer image of the same version. It names the same archive."""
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
    """Return an image for each `NAME` or `NAME=ID`. Later ones are newer. Raises UsageError."""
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
