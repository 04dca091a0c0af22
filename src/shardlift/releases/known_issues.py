"""Known issues that affect upgrades to a release, or between two releases."""

from collections.abc import Collection
from dataclasses import dataclass
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import load_toml_tables

_Range = tuple[Version, Version]
REMOTE_CLUSTER = "cluster.remote.*"
TIMESTAMP = "@timestamp"


@dataclass(frozen=True, slots=True)
class KnownIssue:
    """An entry in known_issues.toml. See that file for the meaning of the fields."""

    engine: EngineKind
    target: _Range
    running: _Range | None
    blocks: bool
    what: str
    better: str
    source: str
    plugin: str | None = None
    index: str | None = None
    repository: str | None = None
    setting: str | None = None
    mapping: str | None = None
    authentication: str | None = None
    documents: str | None = None
    remote_cluster: bool = False
    each_upgrade: bool = False
    loses_data: bool = False
    harms: bool = False
    shown_by: str | None = None

    @property
    def conditions(self) -> tuple[str, ...]:
        """The plugin, index, setting and other traits that a cluster must have to be affected."""
        documents = self.documents and format_documents_condition(self.documents)
        remote = REMOTE_CLUSTER if self.remote_cluster else None
        storage = self.repository and format_repository_condition(self.repository)
        traits = self.plugin, self.index, documents, remote, storage, self.setting, self.mapping, self.authentication
        return tuple(filter(None, traits))

    def is_applicable(self, running: Collection[tuple[EngineKind, Version]], has: Collection[str]) -> bool:
        """Return whether an upgrade from the `running` releases exposes the cluster to this issue.

        `has` lists the cluster's plugins, indices, field types and authentication traits, and its settings as
        `key=value`.
        """
        return any(self._is_release_affected(*release) for release in running) and all(
            condition in has for condition in self.conditions
        )

    def _is_release_affected(self, engine: EngineKind, version: Version) -> bool:
        def is_in_range(bounds: _Range) -> bool:
            return engine is self.engine and bounds[0] <= version < bounds[1]

        return (self.running is None or is_in_range(self.running)) and (
            self.each_upgrade or not is_in_range(self.target)
        )


def format_repository_condition(storage: str) -> str:
    return f"{storage} repository"


def format_documents_condition(index: str) -> str:
    return f"{index}/_doc/*"


def list_release_issues(engine: EngineKind, version: Version) -> tuple[KnownIssue, ...]:
    """Return the known issues of the target version, in file order."""
    return tuple(
        issue
        for issue in load_known_issues()
        if issue.engine is engine and issue.target[0] <= version < issue.target[1]
    )


@cache
def load_known_issues() -> tuple[KnownIssue, ...]:
    issues = []
    for table in load_toml_tables("known_issues.toml", "issue"):
        engine = EngineKind(table.pop("engine"))
        target = _parse_version_range(table.pop("target"))
        running = _parse_version_range(table.pop("running")) if "running" in table else None
        issues.append(KnownIssue(engine, target, running, **table))
    return tuple(issues)


def _parse_version_range(bounds: list[str]) -> _Range:
    first, end = bounds
    return Version.parse(first), Version.parse(end)
