"""The index privileges of Elasticsearch's roles."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class IndexGrant:
    """The privileges that a role has on one index pattern."""

    role: str
    pattern: str
    privileges: frozenset[str]
    is_built_in: bool = False


@dataclass(frozen=True, slots=True)
class IndexRoles:
    """The index privileges of all roles. `read_error` is the reason if they could not be read."""

    grants: tuple[IndexGrant, ...] = ()
    read_error: str = ""

    @property
    def may_be_secured(self) -> bool:
        """Whether security may be enabled. A secured cluster always has built-in roles."""
        return bool(self.grants or self.read_error)
