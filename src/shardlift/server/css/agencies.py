"""The `agency` field of CSS requests.

CSS requires it. `shardlift serve` accepts a request without it, and logs a warning. The emulator rejects that request,
so that a test cannot pass for a client that would fail against the real service.
"""

import structlog
from fastapi import Request

from shardlift.server.errors import BAD_AGENCY, ApiError

_log = structlog.get_logger(__name__)


def resolve_agency(request: Request, agency: str | None) -> str:
    """Return the request's agency, or an empty string if it has none.

    In the emulator, a missing agency raises ApiError.
    """
    if agency is not None:
        return agency
    if request.app.state.emulation is not None:
        raise ApiError(BAD_AGENCY, "agency is required.")
    _log.warning(
        "old_request",
        path=request.url.path,
        reason="the request has no agency, which CSS requires",
        remedy="send any valid name as `agency`",
    )
    return ""
