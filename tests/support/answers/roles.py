"""Exceptions to the rule that the security roles printed by Shardlift allow every engine call."""

import json
from collections.abc import Iterable
from http import HTTPStatus

from tests.support.answers.recording import ADMIN, MANAGER, RESTORER, Exchange

# The calls that no printed role allows, grouped by the feature that needs them. Documented in docs/clusters.md.
UNGRANTED_CALLS = {
    "the repository of a local cluster": {"snapshots.build_add_repository_call"},
    "`reindex`": {
        *(
            "calls.build_get_index_call",
            "calls.build_index_markers_call",
            "calls.build_create_index_call",
            "calls.build_delete_index_call",
        ),
        *("calls.build_write_block_call", "calls.WRITE_TASKS", "calls.build_refresh_call"),
        *("calls.build_flush_index_call", "indices.build_template_call", "indices.build_lease_sources_call"),
        *("cluster_objects.build_policy_step_call", "cluster_objects.build_move_to_step_call"),
        *("indices.build_document_stats_call", "calls.build_put_meta_call", "indexed_values._make_search"),
        *(
            "calls.build_reindex_call",
            "calls.REINDEX_TASKS",
            "calls.build_get_task_call",
            "calls.build_reindex_slices_call",
        ),
        "index_roles.API_KEYS",
        *("sources.build_shard_sample_call", "sources.build_get_sources_call"),
        *("calls.build_rethrottle_call", "calls.build_cancel_task_call"),
        *("calls.build_open_scroll_call", "calls.build_next_scroll_page_call", "calls.build_bulk_call"),
        *(
            "calls.build_rollover_call",
            "calls.build_rollover_info_call",
            "calls.build_modify_data_stream_call",
        ),
    },
    "`reindex --system-indices`": {
        "system_indices.FLUSH_SECURITY_CACHE",
        "system_indices.SECURITY_HEALTH",
        "system_indices.build_create_documents_call",
        "system_indices.build_create_index_with_aliases_call",
    },
    "the corrected template for a Joda pattern, in place of which the finding lists the edits": {
        "readiness.LEGACY_TEMPLATES"
    },
    "the times of a search through a canary, which are left out without the privilege": {
        "calls.build_test_search_call"
    },
}
_EXPECTED_DENIALS = (
    "GET /_plugins/_security/api/validate",  # no role can allow it; the rule security_documents_current warns
    'PUT /_cluster/settings {"persistent": {"refused"',  # a scene records the permission error
    "PUT /_snapshot/%23",  # the test for the privilege to take a snapshot
    "POST /_snapshot/denied/_verify",  # a scene shows that the read-only role cannot verify
    "GET /_plugins/_security/api/roles",  # the filters of a role that cannot be read count as unknown
    "GET /_security/role",  # a check warns that it cannot read the roles
    "GET /_plugins/_security/api/securityconfig",  # the check reports that it cannot read the login methods
    "DELETE /_snapshot/%23",  # only probes for a privilege
)
_ONLY_RESTORER = ("POST /_snapshot/own/all/_restore", "PUT /_snapshot/own?")  # a scene records the denials
_ONLY_MANAGER = ("GET /_alias",)  # a restore reports that it was refused


def find_denied_requests(exchanges: Iterable[Exchange]) -> list[str]:
    """Return the requests that the engine unexpectedly denied to a non-admin account.

    A denial can also be hidden among the per-node failures of a successful response.
    """
    return [
        f"{item.by}: {item.request}: {json.dumps(item.answer)}"
        for item in exchanges
        if item.by != ADMIN and not item.request.startswith(_EXPECTED_DENIALS)
        if item.by == MANAGER or not item.request.startswith(_ONLY_MANAGER)
        if item.by == RESTORER or not item.request.startswith(_ONLY_RESTORER)
        if item.status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN} or "security_exception" in str(item.answer)
    ]
