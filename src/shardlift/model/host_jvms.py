"""The JVMs of a host, and which of them each engine version uses."""

from dataclasses import dataclass

from shardlift.model.image import EngineKind, Version

_FIRST_WITH_ENGINE_VARIABLE = {EngineKind.ELASTICSEARCH: (7, 12), EngineKind.OPENSEARCH: (1, 3)}
_FIRST_ELASTICSEARCH_WITHOUT_JAVA_HOME = 8


@dataclass(frozen=True, slots=True)
class HostJvm:
    """A `java` program. `version` is empty if it does not run."""

    path: str
    version: str


@dataclass(frozen=True, slots=True)
class HostJvms:
    """The JVMs that a node's start script can choose from. Each is None if it is not configured, or unknown.

    `engine_variable`: the one in ES_JAVA_HOME or OPENSEARCH_JAVA_HOME.
    `java_home`: the one in JAVA_HOME.
    `bundled`: the one of the installed release.
    """

    engine_variable: HostJvm | None = None
    java_home: HostJvm | None = None
    bundled: HostJvm | None = None

    def find_custom(self, engine: EngineKind, version: Version) -> HostJvm | None:
        """Return the JVM that this version uses instead of its bundled one, as its script `bin/ENGINE-env` does."""
        if self.engine_variable and (version.major, version.minor) >= _FIRST_WITH_ENGINE_VARIABLE[engine]:
            return self.engine_variable
        if engine is EngineKind.ELASTICSEARCH and version.major >= _FIRST_ELASTICSEARCH_WITHOUT_JAVA_HOME:
            return None
        return self.java_home
