"""Reading of the index privileges in Elasticsearch's roles. The API omits roles from roles.yml and from API keys."""

from shardlift.engine.calls import Call
from shardlift.engine.failures import extract_missing_privilege, format_engine_error
from shardlift.engine.read_filters import SECURITY_API_ERRORS, UNSECURED
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.model.index_roles import IndexGrant, IndexRoles

ROLES = Call(
    "GET",
    "/_security/role",
    {"filter_path": "*.indices.names,*.indices.privileges,*.metadata._reserved"},
    accepted_statuses=SECURITY_API_ERRORS,
)


async def fetch_index_roles(transport: Transport) -> IndexRoles:
    try:
        return parse_index_roles(await transport.request(ROLES))
    except EngineError as error:
        return IndexRoles(read_error=error.message)


def parse_index_roles(body: Json) -> IndexRoles:
    """Parse the roles or an error response. A role can also have the name `error`."""
    if "error" in body and "superuser" not in body:
        reason = format_engine_error(body, "")
        if action := extract_missing_privilege(reason):
            return IndexRoles(read_error=f"the account lacks the privilege {action}")
        return IndexRoles(read_error="" if UNSECURED.search(reason) else reason)
    return IndexRoles(
        tuple(
            IndexGrant(name, pattern, frozenset(entry["privileges"]), bool(role.get("metadata", {}).get("_reserved")))
            for name, role in body.items()
            for entry in role.get("indices", ())
            for pattern in entry["names"]
        )
    )
