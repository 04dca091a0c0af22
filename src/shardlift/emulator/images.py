"""Images that exist only in the emulator.

Patch images allow testing the CSS upgrade type `same`. Custom images let tests use the same image names as production.
"""

import hashlib
import itertools
import re
import uuid
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from shardlift.errors import UsageError
from shardlift.model import Image
from shardlift.releases.references import parse_release_reference

_CUSTOM_IMAGE_PATTERN = re.compile(
    r"(?P<name>(?P<version>(?P<major>\d{1,2})\.\d{1,3}\.\d{1,3})_[\w.-]{1,40})(=(?P<id>[\w-]{1,64}))?", re.ASCII
)
_FIRST_ELASTICSEARCH = 5
_CUSTOM_PRIORITY = 2000  # higher than any bundled or added image


def create_patch_image(current: Image, images: Sequence[Image], now: datetime) -> Image:
    """Create a patch image, which ranks as newer than `current` but has the same version and archive."""
    same_version = [image for image in images if image.reference == current.reference]
    taken = {image.display_name for image in images}
    names = ((number, f"{current.version}_1.{number}.0_{now:%m%d}") for number in itertools.count(len(same_version)))
    number, name = next(candidate for candidate in names if candidate[1] not in taken)
    return replace(
        current,
        id=str(uuid.uuid4()),
        display_name=name,
        description=f"Patch {number} of {current.reference}, for tests in the emulator",
        priority=max(image.priority for image in (current, *same_version)) + 1,
    )


def parse_custom_images(texts: Sequence[str], images: Sequence[Image]) -> list[Image]:
    """Build an image from each `NAME` or `NAME=ID` string, treating later entries as newer.

    Raises UsageError for an invalid name.
    """
    return [_parse_custom_image(text, images, _CUSTOM_PRIORITY + index) for index, text in enumerate(texts)]


def _parse_custom_image(text: str, images: Sequence[Image], priority: int) -> Image:
    match = _CUSTOM_IMAGE_PATTERN.fullmatch(text)
    if match is None:
        raise UsageError(
            f"{text!r} is not a valid image name",
            field="images",
            value=text,
            remedy="use the CSS format, with the version first: 7.10.2_24.3.0_0910, or 7.10.2_24.3.0_0910=ID",
        )
    name = match["name"]
    reference = f"{'elasticsearch' if int(match['major']) >= _FIRST_ELASTICSEARCH else 'opensearch'}:{match['version']}"
    base = next((image for image in images if image.reference == reference), None)
    if base is None:
        plain = parse_release_reference(reference)
        assert plain is not None, "the reference has a full version"
        base = replace(plain, path="simulated", sha256=hashlib.sha256(name.encode()).hexdigest())
    existing_id = next((image.id for image in images if image.display_name == name), None)
    image_id = match["id"] or existing_id or str(uuid.uuid5(uuid.NAMESPACE_OID, name))
    return replace(base, id=image_id, display_name=name, description=f"{reference}, for tests", priority=priority)
