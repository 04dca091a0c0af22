"""How long a CSS request may prepare hosts before it answers."""

from __future__ import annotations

from fastapi import Request

from shardlift.work.admission import Patience

PATIENCE_S = 50.0  # the SDKs wait for 120 s, and nginx for 60 s


def patience_of(request: Request) -> Patience:
    """Call it when the request arrives."""
    return Patience(request.app.state.patience_s, request.is_disconnected)
