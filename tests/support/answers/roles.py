"""Exceptions to the rule that the security roles printed by Shardlift allow every engine call."""

from __future__ import annotations

import json
from collections.abc import Iterable
from http import HTTPStatus

from tests.support.answers.recording import ADMIN, MANAGER, RESTORER, Exchange

# The calls that no printed role allows, grouped by the feature that needs them. Documented in docs/connect.md.
BEYOND = {
    "the repository of a local cluster": {"snapshots.add_repository_call"},
    "`reindex`": {
        *("calls.index", "calls.marked_indices", "calls.create_index", "calls.delete_index"),
        *("calls.block_writes", "calls.WRITE_TASKS", "calls.refresh", "calls.count"),
        "indices.stored_documents_call",
        *("calls.reindex", "calls.REINDEX_TASKS", "calls.reindex_task", "calls.reindex_slices"),
        *("calls.rethrottle", "calls.cancel_task"),
        *("calls.first_page", "calls.next_page", "calls.create_documents"),
        *("calls.data_stream", "calls.rollover", "calls.rollover_info", "calls.modify_data_stream"),
    },
    "the times of a search through a canary, which are left out without the privilege": {"calls.small_search"},
}
_EXPECTED = (
    "GET /_plugins/_security/api/validate",  # no role can allow it; the rule security_documents_current warns
    'PUT /_cluster/settings {"persistent": {"refused"',  # a scene records the permission error
    "POST /_snapshot/denied/_verify",  # a scene shows that the read-only role cannot verify
    "GET /_plugins/_security/api/roles",  # the filters of a role that cannot be read count as unknown
    "GET /_plugins/_security/api/securityconfig",  # the check reports that it cannot read the login methods
    "DELETE /_snapshot/%23",  # only probes for a privilege
)
_ONLY_RESTORER = ("POST /_snapshot/own/all/_restore", "PUT /_snapshot/own?")  # a scene records the denials
_ONLY_MANAGER = ("GET /_alias",)  # a restore reports that it was refused


def refusals(found: Iterable[Exchange]) -> list[str]:
    """Return the requests that the engine unexpectedly denied to a non-admin account.

    A denial can also be hidden among the per-node failures of a successful response.
    """
    return [
        f"{one.by}: {one.request}: {json.dumps(one.answer)}"
        for one in found
        if one.by != ADMIN and not one.request.startswith(_EXPECTED)
        if one.by == MANAGER or not one.request.startswith(_ONLY_MANAGER)
        if one.by == RESTORER or not one.request.startswith(_ONLY_RESTORER)
        if one.status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN} or "security_exception" in str(one.answer)
    ]
