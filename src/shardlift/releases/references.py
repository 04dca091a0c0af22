"""Images for releases that have no archive in the catalog. Adopted hosts install them from package repositories."""

import re
from collections.abc import Iterable, Sequence
from functools import cache

from shardlift.model import EngineKind, Image, Version
from shardlift.model.values.releases import is_release_match
from shardlift.releases.dates import list_known_releases
from shardlift.releases.java import get_supported_java_range

RELEASE_REFERENCE = re.compile(r"(elasticsearch|opensearch):(\d+(?:\.\d+){0,2}|latest)")


def parse_release_reference(reference: str) -> Image | None:
    """Convert `engine:major.minor.patch` to an image with that reference as its ID. Return None for other input."""
    match = RELEASE_REFERENCE.fullmatch(reference)
    if match is None or match[2].count(".") != 2:  # noqa: PLR2004  (a full version)
        return None
    engine = EngineKind(match[1])
    version = Version.parse(match[2])
    low, high = get_supported_java_range(engine, version)
    return Image(
        id=reference, display_name=reference, description="", engine=engine, version=version, sha256="", size_bytes=0,
        java_min=low, java_max=high, priority=0,
    )  # fmt: skip


def add_known_releases(images: Sequence[Image]) -> tuple[Image, ...]:
    """Return the release list of adopted clusters: the catalog's `images`, followed by all other known releases."""
    listed = {image.reference for image in images}
    return (*images, *(image for image in _list_known_images() if image.id not in listed))


def resolve_release_reference(reference: str, images: Sequence[Image], running: Iterable[str] = ()) -> Image | None:
    """Resolve a release reference to an image, preferring one in `images`. Return None if it cannot be resolved.

    A partial version, or `latest`, selects the newest match in the release list. The references in `running` also
    count, so that it selects no downgrade for a cluster that is newer than the list.
    """
    if not RELEASE_REFERENCE.fullmatch(reference):
        return None
    if exact := parse_release_reference(reference):
        return next((image for image in images if image.reference == reference), exact)
    releases = (*add_known_releases(images), *filter(None, map(parse_release_reference, running)))
    matches = (image for image in releases if is_release_match(reference, image.reference))
    return max(matches, key=lambda image: image.version, default=None)


@cache
def _list_known_images() -> tuple[Image, ...]:
    references = (f"{engine}:{version}" for engine in EngineKind for version in list_known_releases(engine))
    return tuple(filter(None, map(parse_release_reference, references)))
