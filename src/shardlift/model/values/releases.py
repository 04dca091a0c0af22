"""Releases of engines, as people write them: `OpenSearch 3.4.0`, `v3.4`, `3.x`, `latest`, and as apt and Docker do."""

from __future__ import annotations

import difflib
import re
from collections.abc import Sequence

from shardlift.model.values import tidy

LATEST = "latest"
_LENGTH_MAX = 256
_RELEASE = re.compile(
    r"""
    (?:\S{0,200}/)?                                            # a registry, or a folder
    (?:(?P<engine>elastic(?:[\ _-]?search)?|open[\ _-]?search|es|os)[\ :@=_-]{0,3})?
    (?:(?:version|ver\.?|v)\ ?)?
    (?:
        (?:\d:(?=\d{1,4}\.\d{1,4}\.\d))?                       # the epoch of a package
        (?:
            (?P<whole>\d{1,4}\.\d{1,4}\.\d{1,4})
            (?:-\d{1,2})?                                      # its revision
            (?:[._-]linux)?(?:[._-](?:x64|x86_64|amd64|arm64|aarch64|noarch))?(?:\.(?:deb|rpm|tar\.gz))?
          | (?P<line>\d{1,4}(?:\.\d{1,4})?)(?:\.[x*]){0,2}
        )
      | (?P<latest>latest|newest)
    )
    """,
    re.IGNORECASE | re.ASCII | re.VERBOSE,
)


def release(text: str, engine: str = "") -> str:
    """Return a release as `engine:version`, and any other text, such as the id of an image, as it is.

    The version may be short, or `latest`. An engine alone is no release: a script's variable may have been empty.
    `engine`: that of the cluster, for a version alone. Without it, a version alone stays alone.
    """
    plain = tidy(text)
    found = _RELEASE.fullmatch(" ".join(plain.split())) if len(plain) <= _LENGTH_MAX else None
    if found is None:
        return plain
    named = found["engine"]
    name = ("elasticsearch" if named[0] in "eE" else "opensearch") if named else engine.lower()
    version = found["whole"] or found["line"] or LATEST
    return f"{name}:{version}" if name else version


def means(wanted: str, reference: str) -> bool:
    """Return whether an `engine:version` is among those that a result of `release` can mean: `3.4`, `opensearch:3`."""
    engine, _, version = wanted.rpartition(":")
    has_engine, _, has_version = reference.partition(":")
    return engine in {"", has_engine} and (version == LATEST or f"{has_version}.".startswith(f"{version}."))


def similar(ref: str, references: Sequence[str]) -> list[str]:
    """Return the references that a person may have meant, of these that begin with the oldest.

    They are those of the same version, else the newest of the same major version or engine, else of a similar name.
    """
    engine, _, version = ref.rpartition(":")
    for wanted in (version, f"{engine}:{version.partition('.')[0]}", f"{engine or ref}:{LATEST}"):
        if found := [one for one in references if wanted != LATEST and means(wanted, one)]:
            return found[-3:]
    return difflib.get_close_matches(ref, references, n=3, cutoff=0.6)
