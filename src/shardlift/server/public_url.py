"""The URL at which other users can reach the web UI."""

import ipaddress
import socket

from starlette.requests import Request

from shardlift.model.values.addresses import bracket_ipv6


def get_public_url(request: Request) -> tuple[str, bool]:
    """Return the base URL for shared links, and whether it works only on this machine."""
    settings = request.app.state.service.settings
    base = request.base_url
    if settings.page_url:
        return settings.page_url.rstrip("/"), False
    if _is_loopback(base.hostname or "") and not _is_loopback(settings.host):
        host = socket.getfqdn() if settings.host in {"0.0.0.0", "::"} else settings.host  # noqa: S104  (only compared)
        port = (request.scope.get("server") or ("", base.port))[1]  # a tunnel may use a different port
        base = base.replace(hostname=bracket_ipv6(host), port=port)
    return str(base).rstrip("/"), _is_loopback(base.hostname or "")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower().partition(".")[0] == "localhost"
