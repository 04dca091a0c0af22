"""Backward compatibility for CSS requests that were valid only in earlier Shardlift releases.

`shardlift serve` still accepts them, and logs what to send instead. The emulator rejects them as CSS does, so that a
test cannot pass for a client that would fail against the real service.
"""

import structlog
from fastapi import Request

from shardlift.model import Cluster, Image
from shardlift.server.errors import BAD_AGENCY, ApiError
from shardlift.service.tasks.upgrade_types import get_upgrade_type

_log = structlog.get_logger(__name__)


def resolve_agency(request: Request, agency: str | None) -> str:
    """Return the request's agency, or an empty string if it has none.

    In the emulator, a missing agency raises ApiError.
    """
    if agency is not None:
        return agency
    if request.app.state.emulation is not None:
        raise ApiError(BAD_AGENCY, "agency is required.")
    _log_deprecated_request(request, "the request has no agency, which CSS requires", "send any valid name as `agency`")
    return ""


def resolve_upgrade_type(request: Request, upgrade_type: str, cluster: Cluster, image: Image) -> str:
    """Return the effective upgrade type of a request.

    Sending `same` for a `cross` upgrade within one major version is deprecated. Outside the emulator, it is treated as
    `cross`.
    """
    is_legacy = upgrade_type == "same" and cluster.version.major == image.version.major
    if request.app.state.emulation is not None or not is_legacy or get_upgrade_type(cluster, image) != "cross":
        return upgrade_type
    _log_deprecated_request(
        request, f"`same` does not cover an upgrade from {cluster.version} to {image.version}", "send `cross`"
    )
    return "cross"


def _log_deprecated_request(request: Request, reason: str, remedy: str) -> None:
    _log.warning("old_request", path=request.url.path, reason=reason, remedy=remedy)
