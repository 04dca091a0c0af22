"""The Java versions that each engine release supports."""

from shardlift.model import EngineKind, Version

# (engine, first version, oldest Java, newest Java). The last matching row wins. Each row's newest Java has been tested.
_JAVA_RANGES: tuple[tuple[EngineKind, Version, int, int], ...] = (
    (EngineKind.ELASTICSEARCH, Version(0, 0, 0), 8, 17),
    (EngineKind.ELASTICSEARCH, Version(7, 17, 0), 8, 21),
    (EngineKind.ELASTICSEARCH, Version(8, 0, 0), 17, 21),
    (EngineKind.ELASTICSEARCH, Version(9, 0, 0), 21, 21),
    (EngineKind.ELASTICSEARCH, Version(9, 1, 0), 21, 25),
    (EngineKind.OPENSEARCH, Version(0, 0, 0), 8, 21),
    (EngineKind.OPENSEARCH, Version(2, 0, 0), 11, 21),
    (EngineKind.OPENSEARCH, Version(3, 0, 0), 21, 25),
)


def get_supported_java_range(engine: EngineKind, version: Version) -> tuple[int, int]:
    """Return the oldest and newest Java feature releases that the engine version runs on."""
    matching = [(low, high) for kind, since, low, high in _JAVA_RANGES if kind is engine and version >= since]
    return matching[-1]
