"""Engine images: releases of an engine and the locations of their archives."""

import re
from dataclasses import dataclass

from shardlift.model.values import Choice


class EngineKind(Choice):
    """The supported engines. The values match `datastoreType` in the CSS API."""

    ELASTICSEARCH = "elasticsearch"
    OPENSEARCH = "opensearch"


_VERSION = re.compile(r"(\d{1,4})\.(\d{1,4})\.(\d{1,4})")


@dataclass(frozen=True, slots=True, order=True)
class Version:
    """A `major.minor.patch` version that compares numerically. Qualifiers such as `-SNAPSHOT` are dropped."""

    major: int
    minor: int
    patch: int

    @classmethod
    def parse(cls, text: str) -> Version:
        """Parse a version such as `2.19.4` or `2.19.4-rc1`. Raises ValueError if it is invalid."""
        match = _VERSION.match(text)
        if match is None:
            raise ValueError(f"invalid version {text!r}, expected major.minor.patch")
        return cls(*(int(part) for part in match.groups()))

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"


@dataclass(frozen=True, slots=True)
class Image:
    """An engine release that nodes can run.

    Exactly one of `coordinates` (`group:artifact:version:packaging`), `path` and `url` locates the archive. `sha256` is
    its digest in lowercase hex, and an archive that does not match is never unpacked.

    `java_min` and `java_max` are the inclusive range of supported Java feature releases. `java_module` is an additional
    required module that minimal runtimes lack.
    """

    id: str
    display_name: str
    description: str
    engine: EngineKind
    version: Version
    sha256: str
    size_bytes: int
    java_min: int
    java_max: int
    priority: int
    coordinates: str | None = None
    path: str | None = None
    url: str | None = None
    java_module: str | None = None

    @property
    def java(self) -> str:
        """The Java requirement, formatted for display."""
        return format_java_requirement(self.java_min, self.java_max, self.java_module)

    @property
    def reference(self) -> str:
        """The short image name, such as `opensearch:2.19.4`."""
        return f"{self.engine}:{self.version}"


def format_java_requirement(java_min: int, java_max: int, java_module: str | None) -> str:
    """Format a Java requirement, such as `11 to 21` or `17 to 21 with the module jdk.jlink`."""
    module = f" with the module {java_module}" if java_module else ""
    return f"{java_min} to {java_max}{module}"
