"""Parser for engine releases, such as `OpenSearch 3.4.0`, `v3.4`, `3.x`, `latest`, and apt or Docker names."""

import difflib
import re
from collections.abc import Sequence

from shardlift.model.values import strip_input

LATEST = "latest"
_LENGTH_MAX = 256
_RELEASE = re.compile(
    r"""
    (?:\S{0,200}/)?  # a registry
    (?:(?P<engine>elasticsearch|opensearch)[\ :=-]?)?
    v?
    (?:
        (?:\d:)?(?P<whole>\d{1,4}\.\d{1,4}\.\d{1,4})(?:-\d{1,2})?  # with the epoch and the revision of a package
      | (?P<line>\d{1,4}(?:\.\d{1,4})?)(?:\.x){0,2}
      | latest
    )
    """,
    re.IGNORECASE | re.ASCII | re.VERBOSE,
)


def normalize_release(text: str, engine: str = "") -> str:
    """Normalize a release to `engine:version`. Other text, such as an image ID, is returned unchanged.

    The version may be partial or `latest`. If the text contains only a version, it is prefixed with the cluster's
    engine, provided that `engine` is given. An engine name without a version is not treated as a release, because a
    script may have supplied an empty version variable by mistake.
    """
    plain = strip_input(text)
    match = _RELEASE.fullmatch(" ".join(plain.split())) if len(plain) <= _LENGTH_MAX else None
    if match is None:
        return plain
    name = (match["engine"] or engine).lower()
    version = match["whole"] or match["line"] or LATEST
    return f"{name}:{version}" if name else version


def is_release_match(wanted: str, reference: str) -> bool:
    """Return whether an `engine:version` matches a normalized, possibly partial release: `3.4`, `opensearch:3`."""
    engine, _, version = wanted.rpartition(":")
    ref_engine, _, ref_version = reference.partition(":")
    return engine in {"", ref_engine} and (version == LATEST or f"{ref_version}.".startswith(f"{version}."))


def find_similar_releases(ref: str, references: Sequence[str]) -> list[str]:
    """Return the releases that the user may have meant. `references` must be sorted oldest first.

    In order of preference: the same version, the newest of the same major version or engine, and similar names.
    """
    engine, _, version = ref.rpartition(":")
    for wanted in (version, f"{engine}:{version.partition('.')[0]}", f"{engine or ref}:{LATEST}"):
        if matches := [
            reference for reference in references if wanted != LATEST and is_release_match(wanted, reference)
        ]:
            return matches[-3:]
    return difflib.get_close_matches(ref, references, n=3, cutoff=0.6)
