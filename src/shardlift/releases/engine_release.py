"""A release of an engine, which may or may not be in the image catalog."""

from dataclasses import dataclass, field
from functools import total_ordering

from shardlift.messages.formatting import format_release
from shardlift.model import EngineKind, Image, Version
from shardlift.releases.references import parse_release_reference

_FIRST_WITH_VERSION_BARRIER = Version(7, 14, 0)  # elastic/elasticsearch#73582


@total_ordering
@dataclass(frozen=True, slots=True)
class EngineRelease:
    """An engine and its version. OpenSearch sorts after Elasticsearch, from which it can be upgraded.

    `secured`: whether the distribution includes X-Pack security. Comparisons ignore it.
    """

    engine: EngineKind
    version: Version
    secured: bool = field(default=False, compare=False)

    def __lt__(self, other: EngineRelease) -> bool:
        return (self.is_opensearch, self.version) < (other.is_opensearch, other.version)

    def __str__(self) -> str:
        return format_release(self.reference)

    @property
    def is_opensearch(self) -> bool:
        return self.engine is EngineKind.OPENSEARCH

    @property
    def reference(self) -> str:
        return f"{self.engine}:{self.version}"

    @property
    def image(self) -> Image:
        image = parse_release_reference(self.reference)
        assert image is not None, "the reference has a full version"
        return image

    def refuses(self, joining: EngineRelease) -> bool:
        """Return whether a cluster in which all nodes run this release refuses a node with the other."""
        is_strict = self.engine is EngineKind.ELASTICSEARCH and self.version >= _FIRST_WITH_VERSION_BARRIER
        return self > joining and (is_strict or self.version.major != joining.version.major)

    def is_at_least(self, elasticsearch: str, opensearch: str) -> bool:
        return self.version >= Version.parse(opensearch if self.is_opensearch else elasticsearch)
