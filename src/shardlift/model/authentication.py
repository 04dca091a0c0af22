"""The authentication methods that a cluster has enabled, without their configuration."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class AuthenticationMethod:
    """An OpenSearch authentication or authorization domain, or an Elasticsearch realm.

    `type`: the kind of method, such as `saml` or `ldap roles`.
    `internal`: whether the method uses the engine's own user database.
    `traits`: the method's properties, which the `authentication` field in `releases/known_issues.toml` can match.
    """

    name: str
    type: str
    internal: bool = False
    traits: frozenset[str] = frozenset()
