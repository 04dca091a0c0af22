"""Detection of document-level security, field-level security and field masking for the current account.

Field filters and masking do not affect document counts, so they can only be detected through the security API. If that
API returns an unexpected response, the filters are reported as unknown rather than absent.
"""

import re
from http import HTTPStatus

from shardlift.engine import parsers
from shardlift.engine.calls import Call
from shardlift.engine.failures import format_engine_error
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.messages.formatting import format_names
from shardlift.model import EngineKind
from shardlift.model.read_filters import FilterKind, ReadFilter, ReadFilters

OPENSEARCH_PREFIX = "/_plugins/_security"
_API_PREFIXES = {"opensearch-security": OPENSEARCH_PREFIX, "opendistro_security": "/_opendistro/_security"}
_OTHER_SECURITY_PLUGINS = re.compile(r"search-?guard|readonlyrest")
# Built-in roles of the security plugin. They have no filters and cannot be modified.
_STATIC_ROLES = frozenset({"all_access", "own_index"})
SECURITY_API_ERRORS = frozenset({400, 403, 404, 405, 500})
# Responses from a cluster without security. Releases with mapping types interpret the path as a document path.
# Elasticsearch 7 provides the API even if security is disabled.
UNSECURED = re.compile(
    r"no handler found for uri|Incorrect HTTP method for uri|index_not_found_exception|invalid_index_name_exception"
    r"|exception: Security must be explicitly enabled"
)
OPENSEARCH_FILTERS = {"dls": FilterKind.DOCUMENTS, "fls": FilterKind.FIELDS, "masked_fields": FilterKind.MASKING}
ELASTICSEARCH_FILTERS = {"query": FilterKind.DOCUMENTS, "field_security": FilterKind.FIELDS}

PLUGINS = Call("GET", "/_nodes/plugins", {"filter_path": "nodes.*.version,nodes.*.plugins.name"})
PRIVILEGES = Call("GET", "/_security/user/_privileges", accepted_statuses=SECURITY_API_ERRORS)


def build_account_call(prefix: str) -> Call:
    return Call("GET", f"{prefix}/authinfo", {"filter_path": "roles"}, accepted_statuses=SECURITY_API_ERRORS)


def build_whoami_call(prefix: str) -> Call:
    return Call("GET", f"{prefix}/whoami", {"filter_path": "is_admin"}, accepted_statuses=SECURITY_API_ERRORS)


def build_roles_call(prefix: str) -> Call:
    """Build the request for role definitions. The response omits hidden roles."""
    return Call(
        "GET",
        f"{prefix}/api/roles",
        {"filter_path": "*.index_permissions,*.static"},
        accepted_statuses=SECURITY_API_ERRORS,
    )


async def detect_read_filters(transport: Transport) -> ReadFilters:
    """Return the account's filters. Raises EngineError if the cluster is unreachable."""
    try:
        return await _detect_filters(transport)
    except EngineError as error:
        if error.is_retryable:
            raise
        return ReadFilters(unknown_reason=error.message)
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        return ReadFilters(unknown_reason=f"the cluster sent an unexpected response ({type(error).__name__}: {error})")


async def is_unrestricted_client(transport: Transport) -> bool:
    """Return whether the client has unrestricted access to an OpenSearch cluster.

    This is the case if the client uses the admin certificate, or if the cluster is known to run without security.
    """
    if any(map(_OTHER_SECURITY_PLUGINS.match, parse_plugin_names(await transport.request(PLUGINS)))):
        return False
    return not await is_security_enabled(transport) or await _has_admin_certificate(transport, OPENSEARCH_PREFIX)


async def is_security_enabled(transport: Transport) -> bool:
    """Return whether OpenSearch's security plugin is enabled.

    The plugin is assumed to be enabled unless it is known to be absent or disabled.
    """
    if "opensearch-security" not in parse_plugin_names(await transport.request(PLUGINS)):
        return False
    account = await transport.request(build_account_call(OPENSEARCH_PREFIX))
    return "error" not in account or not UNSECURED.search(format_engine_error(account, account))


async def _detect_filters(transport: Transport) -> ReadFilters:
    nodes = await transport.request(PLUGINS)
    plugins = parse_plugin_names(nodes)
    if other := sorted(filter(_OTHER_SECURITY_PLUGINS.match, plugins)):
        return ReadFilters(unknown_reason=f"Shardlift cannot read the roles of the plugin {other[0]}")
    if prefix := find_security_prefix(plugins):
        return await _detect_plugin_filters(transport, prefix)
    if parsers.infer_engine(min(parsers.parse_versions(nodes))) is EngineKind.OPENSEARCH:
        return ReadFilters()
    return parse_privilege_filters(await transport.request(PRIVILEGES))


def find_security_prefix(plugins: frozenset[str]) -> str | None:
    """Return the path of the security plugin's API, or None if the plugin is not installed."""
    return next((prefix for plugin, prefix in _API_PREFIXES.items() if plugin in plugins), None)


async def _detect_plugin_filters(transport: Transport, prefix: str) -> ReadFilters:
    account = await transport.request(call := build_account_call(prefix))
    if "error" in account:
        return _interpret_error(call, account)
    roles = frozenset(account["roles"]) - _STATIC_ROLES
    if not roles or await _has_admin_certificate(transport, prefix):
        return ReadFilters()
    return parse_role_filters(roles, await transport.request(build_roles_call(prefix)))


async def _has_admin_certificate(transport: Transport, prefix: str) -> bool:
    """Return whether the client authenticates with the admin certificate, which bypasses all roles."""
    try:
        return (await transport.request(build_whoami_call(prefix))).get("is_admin") is True
    except EngineError as error:
        if error.status == HTTPStatus.FORBIDDEN:  # the plain-text response to a request without TLS
            return False
        raise


def parse_plugin_names(body: Json) -> frozenset[str]:
    return frozenset(plugin["name"] for node in body["nodes"].values() for plugin in node.get("plugins", ()))


def parse_role_filters(roles: frozenset[str], body: Json) -> ReadFilters:
    """Return the filters of the given OpenSearch roles. `body` is the role definitions or an error response."""
    readable = sorted(name for name in roles if isinstance(body.get(name), dict) and "static" in body[name])
    known = tuple(
        ReadFilter(kind, tuple(permission["index_patterns"]), name)
        for name in readable
        for permission in body[name].get("index_permissions", ())
        for key, kind in OPENSEARCH_FILTERS.items()
        if permission.get(key)
    )
    unreadable = tuple(sorted(roles.difference(readable)))
    unknown = f"the account cannot read the definitions of its roles {format_names(unreadable)}" if unreadable else ""
    return ReadFilters(known, unknown, unreadable)


def parse_privilege_filters(body: Json) -> ReadFilters:
    """Return the filters of an Elasticsearch account.

    The engine omits a field filter that grants no field at all; see `RestIndices.has_only_empty_documents`. It does not
    report the privileges of an API key that has role descriptors.
    """
    if "error" in body:
        return _interpret_error(PRIVILEGES, body)
    return ReadFilters(
        tuple(
            ReadFilter(kind, tuple(privilege["names"]))
            for privilege in body["indices"]
            for key, kind in ELASTICSEARCH_FILTERS.items()
            if privilege.get(key)
        )
    )


def _interpret_error(call: Call, body: Json) -> ReadFilters:
    reason = format_engine_error(body, "")
    return (
        ReadFilters()
        if UNSECURED.search(reason)
        else ReadFilters(unknown_reason=f"{call.method} {call.path}: {reason}")
    )
