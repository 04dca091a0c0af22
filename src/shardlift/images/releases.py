"""Discovery of engine releases that are missing from the catalog.

The releases are read from the Maven repository, whose list may be incomplete.
"""

import re
from collections.abc import Iterable

import httpx

from shardlift.errors import DriverError
from shardlift.images.download import create_http_client, describe_download_error, iter_maven_urls
from shardlift.model import EngineKind, Version

_VERSION = re.compile("<version>([^<]+)</version>")


def fetch_published_releases(engine: EngineKind) -> tuple[Version, ...]:
    """Return the engine releases listed in the Maven repository. Raises DriverError if there are none."""
    names: list[str] = []
    with create_http_client() as http:
        for url in iter_maven_urls(f"org/{engine}/distribution/integ-test-zip/{engine}/maven-metadata.xml"):
            try:
                response = http.get(url).raise_for_status()
            except httpx.HTTPError as error:
                raise _build_listing_error(engine, describe_download_error(error)) from error
            names += _VERSION.findall(response.text)
    if not names:
        raise _build_listing_error(engine, "its list is empty")
    return tuple(Version.parse(name) for name in names if "-" not in name)  # without alpha, beta and rc


def select_newer_releases(listed: Iterable[Version], known: Iterable[Version]) -> tuple[Version, ...]:
    """Return the latest patch release of each minor version that the catalog should add, newest first.

    A release qualifies if it is newer than the catalog's releases of the same minor version or, if there are none, of
    the same major version.
    """
    known = tuple(known)
    newest = {(release.major, release.minor): release for release in sorted(listed)}
    newer = []
    for (major, minor), release in newest.items():
        line = [version for version in known if (version.major, version.minor) == (major, minor)]
        baseline = line or [version for version in known if version.major == major] or known
        if release > max(baseline):
            newer.append(release)
    return tuple(sorted(newer, reverse=True))


def _build_listing_error(engine: EngineKind, reason: str) -> DriverError:
    return DriverError(
        f"the Maven repository lists no {engine} releases: {reason}",
        remedy="check the network and proxy settings, then try again",
    )
