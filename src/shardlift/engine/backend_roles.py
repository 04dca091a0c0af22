"""Detection of the filter that makes OpenSearch list only the policies whose author shares a backend role.

A filtered list has status 200 and a matching total, so only the setting shows that it may be incomplete.
Source: `SecurityUtils.addUserFilter` of the index-management plugin.
"""

from http import HTTPStatus

from shardlift.engine.calls import Call, Requester
from shardlift.engine.read_filters import OPENSEARCH_PREFIX, build_account_call, build_whoami_call
from shardlift.engine.transport import Json
from shardlift.errors import EngineError

ISM_FILTER = "plugins.index_management.filter_by_backend_roles"
SM_FILTER = "plugins.snapshot_management.filter_by_backend_roles"

FILTER_SETTINGS = Call(
    "GET",
    "/_cluster/settings",
    {"flat_settings": "true", "include_defaults": "true", "filter_path": "*.*filter_by_backend_roles"},
    accepts_master_timeout=True,
)


async def may_hide_policies(fetch: Requester, setting: str) -> bool:
    """Return whether the filter of this setting applies to the account. Raises EngineError."""
    if setting not in await fetch(FILTER_SETTINGS, parse_enabled_filters):
        return False
    account = await fetch(build_account_call(OPENSEARCH_PREFIX), dict)
    if "all_access" in account.get("roles", ()):
        return False
    try:
        return not (await fetch(build_whoami_call(OPENSEARCH_PREFIX), dict)).get("is_admin")
    except EngineError as error:
        if error.status == HTTPStatus.FORBIDDEN:  # the plain-text response to a request without TLS
            return True
        raise


def parse_enabled_filters(body: Json) -> set[str]:
    """Return the settings whose effective value is true. The defaults include the node's configuration file."""
    values = body.get("defaults", {}) | body.get("persistent", {}) | body.get("transient", {})
    return {setting for setting, value in values.items() if value == "true"}
