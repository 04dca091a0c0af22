"""The time that a CSS request can spend preparing hosts before it must respond."""

from fastapi import Request

from shardlift.admission.admission import RequestDeadline

PREPARATION_TIMEOUT_S = 50.0  # the SDKs time out after 120 s, and nginx after 60 s


def create_request_deadline(request: Request) -> RequestDeadline:
    """Create the preparation deadline for a request. Call this as soon as the request arrives."""
    return RequestDeadline(request.app.state.preparation_timeout_s, request.is_disconnected)
