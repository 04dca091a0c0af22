"""Which calls the printed roles must allow: all but those that are named here."""

from __future__ import annotations

import json
from collections.abc import Iterable
from http import HTTPStatus

from tests.support.answers.recording import ADMIN, MANAGER, RESTORER, Exchange

# The calls that no printed role allows, by what needs them. docs/connect.md says so.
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
    'PUT /_cluster/settings {"persistent": {"refused"',  # a scene shows how the engines refuse
    "POST /_snapshot/denied/_verify",  # a scene shows that the read-only role cannot verify
    "GET /_plugins/_security/api/roles",  # the filters of a role that cannot be read count as unknown
    "GET /_plugins/_security/api/securityconfig",  # the check reports that it cannot read the login methods
    "DELETE /_snapshot/%23",  # it only asks for a privilege
)
_ONLY_RESTORER = ("POST /_snapshot/own/all/_restore", "PUT /_snapshot/own?")  # a scene shows that others may not
_ONLY_MANAGER = ("GET /_alias",)  # a restore reports that it was refused


def refusals(found: Iterable[Exchange]) -> list[str]:
    """Return what the engine has refused to a printed role. It may hide that among the failures of single nodes."""
    return [
        f"{one.by}: {one.request}: {json.dumps(one.answer)}"
        for one in found
        if one.by != ADMIN and not one.request.startswith(_EXPECTED)
        if one.by == MANAGER or not one.request.startswith(_ONLY_MANAGER)
        if one.by == RESTORER or not one.request.startswith(_ONLY_RESTORER)
        if one.status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN} or "security_exception" in str(one.answer)
    ]
