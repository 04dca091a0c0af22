"""The authentication methods that a cluster has enabled, without their configuration."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class AuthenticationMethod:
    """An OpenSearch authentication or authorization domain, or an Elasticsearch realm.

    `type`: such as `saml` or `ldap roles`. `internal`: it uses the engine's own user database. `traits`: the
    conditions that `releases/known_faults.toml` can require in its `authentication` field.
    """

    name: str
    type: str
    internal: bool = False
    traits: frozenset[str] = frozenset()
