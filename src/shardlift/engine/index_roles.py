"""Reading of the index privileges in roles and API keys.

Elasticsearch omits the roles from roles.yml, and reports the privileges of API keys from 8.5. OpenSearch shows hidden
roles only to the admin certificate.
"""

import json
from collections.abc import Iterable
from dataclasses import replace
from http import HTTPStatus

from shardlift.engine import parsers, read_filters
from shardlift.engine.calls import Call
from shardlift.engine.failures import extract_missing_privilege, format_engine_error
from shardlift.engine.read_filters import SECURITY_API_ERRORS, UNSECURED
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.index_roles import ApiKey, IndexGrant, IndexRoles

ROLES = Call(
    "GET", "/_security/role", {"filter_path": "*.indices,*.metadata._reserved"}, accepted_statuses=SECURITY_API_ERRORS
)
_KEY_FIELDS = ("id", "invalidated", "role_descriptors", "limited_by")
API_KEYS = Call(
    "GET",
    "/_security/api_key",
    {"with_limited_by": "true", "filter_path": ",".join(f"api_keys.{name}" for name in _KEY_FIELDS)},
    # The release does not know the parameter, or API keys are disabled.
    accepted_statuses=frozenset({HTTPStatus.BAD_REQUEST}),
)


async def fetch_index_roles(transport: Transport) -> IndexRoles:
    """Return the roles, or why the cluster refuses to show them. Raises EngineError if a retry may succeed."""
    engine = EngineKind.ELASTICSEARCH
    try:
        nodes = await transport.request(read_filters.PLUGINS)
        if prefix := read_filters.find_security_prefix(read_filters.parse_plugin_names(nodes)):
            engine = EngineKind.OPENSEARCH
            return parse_plugin_roles(await transport.request(read_filters.build_roles_call(prefix)))
        if parsers.infer_engine(min(parsers.parse_versions(nodes))) is EngineKind.OPENSEARCH:
            return IndexRoles()
        roles = parse_index_roles(await transport.request(ROLES))
        return replace(roles, api_keys=parse_api_keys(await transport.request(API_KEYS))) if roles.grants else roles
    except EngineError as error:
        if error.is_retryable:
            raise
        return IndexRoles(read_error=error.message, engine=engine)


def parse_index_roles(body: Json) -> IndexRoles:
    """Parse Elasticsearch's roles or an error response. A role can also have the name `error`."""
    if "error" in body and "superuser" not in body:
        return IndexRoles(read_error=_describe_read_error(body))
    return IndexRoles(_parse_grants(body))


def parse_api_keys(body: Json) -> tuple[ApiKey, ...]:
    """Return one of the valid keys for each distinct set of privileges."""
    ids: dict[tuple[tuple[IndexGrant, ...], ...], str] = {}
    for key in body.get("api_keys", ()):
        layers = filter(None, [key.get("role_descriptors"), *key.get("limited_by", ())])
        if not key["invalidated"]:
            ids.setdefault(tuple(map(_parse_grants, layers)), key["id"])
    return tuple(ApiKey(key_id, layers) for layers, key_id in ids.items())


def _parse_grants(roles: Json) -> tuple[IndexGrant, ...]:
    return tuple(
        IndexGrant(
            name,
            pattern,
            frozenset(entry["privileges"]),
            bool(role.get("metadata", {}).get("_reserved")),
            _identify_filters(entry, read_filters.ELASTICSEARCH_FILTERS),
        )
        for name, role in roles.items()
        for entry in role.get("indices", ())
        for pattern in entry["names"]
    )


def parse_plugin_roles(body: Json) -> IndexRoles:
    """Parse the roles of OpenSearch's security plugin, or an error response."""
    roles = {name: role for name, role in body.items() if isinstance(role, dict) and "static" in role}
    if not roles:
        return IndexRoles(read_error=_describe_read_error(body), engine=EngineKind.OPENSEARCH)
    grants = (
        IndexGrant(
            name,
            pattern,
            frozenset(entry.get("allowed_actions", ())),
            role["static"],
            _identify_filters(entry, read_filters.OPENSEARCH_FILTERS),
        )
        for name, role in roles.items()
        for entry in role.get("index_permissions", ())
        for pattern in entry.get("index_patterns", ())
    )
    return IndexRoles(tuple(grants), engine=EngineKind.OPENSEARCH)


def _identify_filters(entry: Json, keys: Iterable[str]) -> str:
    filters = {key: entry[key] for key in keys if entry.get(key)}
    return json.dumps(filters, sort_keys=True) if filters else ""


def _describe_read_error(body: Json) -> str:
    """Return why the response has no roles, or an empty string if the cluster has no security."""
    reason = format_engine_error(body, "the security REST API shows the account no roles")
    if action := extract_missing_privilege(reason):
        return f"the account lacks the privilege {action}"
    return "" if UNSECURED.search(reason) else reason
