"""Releases that the catalogue lacks. The Maven repository lists them; its list can be incomplete."""

from __future__ import annotations

import re
from collections.abc import Iterable

import httpx

from shardlift.errors import DriverError
from shardlift.images.download import cause_of, client, maven_urls
from shardlift.model import EngineKind, Version

_VERSION = re.compile("<version>([^<]+)</version>")


def listed_releases(engine: EngineKind) -> tuple[Version, ...]:
    """Return the releases of the engine that the repository lists. Raises DriverError if it lists none."""
    names: list[str] = []
    with client() as http:
        for url in maven_urls(f"org/{engine}/distribution/integ-test-zip/{engine}/maven-metadata.xml"):
            try:
                answer = http.get(url).raise_for_status()
            except httpx.HTTPError as error:
                raise _unlisted(engine, cause_of(error)) from error
            names += _VERSION.findall(answer.text)
    if not names:
        raise _unlisted(engine, "its list is empty")
    return tuple(Version.parse(name) for name in names if "-" not in name)  # without alpha, beta and rc


def newer_releases(listed: Iterable[Version], known: Iterable[Version]) -> tuple[Version, ...]:
    """Return the newest listed release of each minor version, if the catalogue should have it. The newest comes first.

    It should, if it has an older release of that minor version, or no minor version of that major that is as new.
    """
    known = tuple(known)
    newest = {(release.major, release.minor): release for release in sorted(listed)}
    found = []
    for (major, minor), release in newest.items():
        line = [one for one in known if (one.major, one.minor) == (major, minor)]
        rivals = line or [one for one in known if one.major == major] or known
        if release > max(rivals):
            found.append(release)
    return tuple(sorted(found, reverse=True))


def _unlisted(engine: EngineKind, why: str) -> DriverError:
    return DriverError(
        f"the Maven repository lists no {engine} releases: {why}",
        remedy="check the network and proxy settings, then try again",
    )
