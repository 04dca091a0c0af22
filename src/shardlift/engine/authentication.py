"""Reads the enabled authentication methods: OpenSearch security domains and Elasticsearch realms.

The security configuration contains LDAP bind passwords and signing keys. The request uses `filter_path` to select only
authentication types and flags, so these secrets never leave the cluster.
"""

from collections.abc import Iterable, Iterator, Mapping

from shardlift.engine.calls import Call, join_fields
from shardlift.engine.parsers import Json, parse_setting_values
from shardlift.model import ObservedHost, ObservedNode
from shardlift.model.authentication import AuthenticationMethod

_API_PREFIXES = {"opensearch-security": "_plugins", "opendistro_security": "_opendistro"}
_LDAP_SWITCHES = ("rolesearch_enabled", "resolve_nested_roles", "rolename", "userrolename")
_FIELDS = (
    join_fields("config.dynamic.authc.*.", ("http_enabled", "http_authenticator.type", "authentication_backend.type")),
    join_fields("config.dynamic.authz.*.", ("http_enabled", "authorization_backend.type")),
    join_fields("config.dynamic.authz.*.authorization_backend.config.", _LDAP_SWITCHES),
    "message",  # the plugin also filters its error responses
)
# The plugin accepts a class name in place of each type.
_TYPES = {
    "intern": "internal",
    "InternalAuthenticationBackend": "internal",
    "HTTPBasicAuthenticator": "basic",
    "NoOpAuthenticationBackend": "noop",
    "NoOpAuthorizationBackend": "noop",
    "LDAPAuthenticationBackend": "ldap",
    "LDAPAuthorizationBackend": "ldap",
    "LDAPAuthenticationBackend2": "ldap2",
    "LDAPAuthorizationBackend2": "ldap2",
}
_REALMS = "xpack.security.authc.realms."
_INTERNAL_REALMS = frozenset({"file", "native"})


def find_api_prefix(nodes: Iterable[ObservedNode]) -> str | None:
    """Return the path prefix of the security plugin's API, or None if the plugin is not installed.

    If the nodes differ, the Open Distro prefix is used, because OpenSearch accepts it as well as its own.
    """
    return min((_API_PREFIXES[p.name] for node in nodes for p in node.plugins if p.name in _API_PREFIXES), default=None)


def build_security_config_call(prefix: str) -> Call:
    """Build the request for the security configuration. It returns 400 if the plugin is disabled or TLS-only."""
    path = f"/{prefix}/_security/api/securityconfig"
    return Call("GET", path, {"filter_path": ",".join(_FIELDS)}, accepted_statuses=frozenset({400}))


def parse_domains(body: Json) -> tuple[AuthenticationMethod, ...]:
    """Return the enabled domains of the security plugin, the authentication domains first."""
    if "no handler found" in str(body.get("error")):
        return ()
    dynamic = body["config"]["dynamic"]
    methods = []
    backends = set()
    for name, domain in _select_enabled_domains(dynamic.get("authc", {})):
        authenticator = _parse_type(domain.get("http_authenticator", {}), "noop")
        backend = _parse_type(domain.get("authentication_backend", {}), "internal")
        backends.add(backend)
        kind = backend if authenticator == "basic" else authenticator
        methods.append(AuthenticationMethod(name, kind, internal=kind == "internal"))
    for name, domain in _select_enabled_domains(dynamic.get("authz", {})):
        source = domain.get("authorization_backend", {})
        backend = _parse_type(source, "noop")
        traits = (
            _iter_ldap_group_lookup_tags(source.get("config", {}))
            if backend == "ldap" and backends & {"ldap", "ldap2"}
            else ()
        )
        methods.append(
            AuthenticationMethod(name, f"{backend} roles", backend in {"internal", "noop"}, frozenset(traits))
        )
    return tuple(methods)


def _select_enabled_domains(domains: Json) -> list[tuple[str, Json]]:
    return [(name, domain) for name, domain in sorted(domains.items()) if domain.get("http_enabled", True)]


def _parse_type(part: Json, default: str) -> str:
    name = str(part.get("type") or default).rpartition(".")[2]
    return _TYPES.get(name, name)


def _iter_ldap_group_lookup_tags(config: Json) -> Iterator[str]:
    """Yield tags that describe how the security plugin resolves an LDAP user's groups.

    Unset options are assumed to have the plugin's default values.
    """
    options = parse_setting_values(config)
    searches = options.get("rolesearch_enabled") != "false"
    if searches or "memberof" not in options.get("userrolename", "memberOf").lower():
        return
    if options.get("resolve_nested_roles") == "true":
        yield "ldap_nested_member_of"
    elif options.get("rolename", "name").lower() != "dn":  # a DN needs no lookup
        yield "ldap_member_of"


def parse_realms(hosts: Iterable[ObservedHost]) -> tuple[AuthenticationMethod, ...]:
    """Return the realms that are enabled on at least one Elasticsearch node."""
    realms = {realm for host in hosts for realm in _find_realms(host.settings)}
    return tuple(sorted(realms, key=lambda realm: (realm.name, realm.type)))


def _find_realms(settings: Mapping[str, str]) -> Iterator[AuthenticationMethod]:
    """Yield the enabled realms in a node's settings.

    Elasticsearch 6 uses `realms.NAME.type`. Later versions use `realms.TYPE.NAME.SETTING`.
    """
    if settings.get("xpack.security.enabled") == "false":
        return
    realm_settings = {key.removeprefix(_REALMS): value for key, value in settings.items() if key.startswith(_REALMS)}
    keys = [key.split(".") for key in realm_settings]
    realms = {(parts[0], realm_settings[".".join(parts)], parts[0]) for parts in keys if parts[1:] == ["type"]}
    realms = realms or {(parts[1], parts[0], ".".join(parts[:2])) for parts in keys if parts[2:]}
    for name, kind, prefix in realms:
        if realm_settings.get(f"{prefix}.enabled") != "false":
            yield AuthenticationMethod(name, kind, kind in _INTERNAL_REALMS, frozenset({kind}))
