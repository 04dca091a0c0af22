"""The index privileges of a cluster's roles and API keys."""

from dataclasses import dataclass

from shardlift.model.image import EngineKind


@dataclass(frozen=True, slots=True)
class IndexGrant:
    """The privileges that a role has on one index pattern.

    `filters` identifies its document filter, field filter and masking, and is empty if it has none.
    """

    role: str
    pattern: str
    privileges: frozenset[str]
    is_built_in: bool = False
    filters: str = ""


@dataclass(frozen=True, slots=True)
class ApiKey:
    """An Elasticsearch API key. It has what all of its `layers` allow: its own roles, and a copy of its owner's."""

    id: str
    layers: tuple[tuple[IndexGrant, ...], ...]


@dataclass(frozen=True, slots=True)
class IndexRoles:
    """The index privileges of all roles and API keys. `read_error` is the reason if they could not be read.

    `engine` decides how they are evaluated. Open Distro's roles count as OpenSearch's.
    """

    grants: tuple[IndexGrant, ...] = ()
    read_error: str = ""
    engine: EngineKind = EngineKind.ELASTICSEARCH
    api_keys: tuple[ApiKey, ...] = ()

    @property
    def has_elastic_security(self) -> bool:
        """Whether Elasticsearch's security may be enabled. A secured cluster always has built-in roles."""
        return self.engine is EngineKind.ELASTICSEARCH and bool(self.grants or self.read_error)
