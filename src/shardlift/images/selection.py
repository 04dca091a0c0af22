"""The selection of an adopted cluster's target release, which does not have to be in the catalog."""

from collections.abc import Iterable, Sequence

from shardlift.errors import NotFoundError
from shardlift.model import EngineKind, Image
from shardlift.releases.dates import list_known_releases
from shardlift.releases.references import RELEASE_REFERENCE, resolve_release_reference


def select_release(reference: str, images: Sequence[Image], running: Iterable[str]) -> Image | None:
    """Resolve the target of an adopted cluster. Return None if it is not a version, such as an image ID.

    Raises NotFoundError for an unknown partial version. Its full version number works, even if it is unknown too.
    """
    image = resolve_release_reference(reference, images, running)
    if image is not None or (match := RELEASE_REFERENCE.fullmatch(reference)) is None:
        return image
    engine, version = EngineKind(match[1]), match[2]
    raise NotFoundError(
        f"Shardlift knows no release of {reference}",
        field="image",
        value=reference,
        remedy=f"the latest known release is {max(list_known_releases(engine))}; to use an unknown one, specify its "
        f"full version number, such as {version}{'.0' * (2 - version.count('.'))}",
    )
