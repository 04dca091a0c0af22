"""Images for releases that have no archive in the catalog. Adopted hosts install them from package repositories."""

from __future__ import annotations

import re
from collections.abc import Iterable

from shardlift.model import EngineKind, Image, Version
from shardlift.model.values.releases import is_release_match
from shardlift.releases.dates import list_known_releases
from shardlift.releases.java import get_supported_java_range

_REFERENCE = re.compile(r"(elasticsearch|opensearch):(\d+(?:\.\d+){0,2}|latest)")


def parse_release_reference(reference: str) -> Image | None:
    """Convert `engine:major.minor.patch` to an image with that reference as its ID. Return None for other input."""
    match = _REFERENCE.fullmatch(reference)
    if match is None or match[2].count(".") != 2:  # noqa: PLR2004  (a full version)
        return None
    engine = EngineKind(match[1])
    version = Version.parse(match[2])
    low, high = get_supported_java_range(engine, version)
    return Image(
        id=reference, display_name=reference, description="", engine=engine, version=version, sha256="", size_bytes=0,
        java_min=low, java_max=high, priority=0,
    )  # fmt: skip


def resolve_release_reference(reference: str, images: Iterable[Image]) -> Image | None:
    """Resolve a release reference to an image, preferring one in `images`. Return None if it cannot be resolved.

    A partial version, or `latest`, selects the newest known release that matches.
    """
    match = _REFERENCE.fullmatch(reference)
    if match is None:
        return None
    if match[2].count(".") != 2:  # noqa: PLR2004
        line = [
            release
            for release in list_known_releases(EngineKind(match[1]))
            if is_release_match(reference, f"{match[1]}:{release}")
        ]
        if not line:
            return None
        reference = f"{match[1]}:{max(line)}"
    return next((image for image in images if image.reference == reference), None) or parse_release_reference(reference)
