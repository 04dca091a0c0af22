"""Reads certificate expiry dates from TLS handshakes.

The REST API is not used, because OpenSearch reports these dates only to administrators.
"""

import asyncio
import ssl
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from urllib.parse import urlsplit

from cryptography import x509

from shardlift.engine.relay import Relay
from shardlift.timing.deadlines import active_timeout

_CONCURRENCY = 20
_HANDSHAKE_TIMEOUT_S = 3.0
_TOTAL_TIMEOUT_S = 10.0


async def fetch_expiry_dates(
    urls: Iterable[str], tls: ssl.SSLContext | None, relay: Relay | None = None
) -> dict[str, datetime]:
    """Return the certificate expiry date for each URL, omitting plain HTTP and servers that time out.

    Nothing is sent after the handshake, so the credentials are not exposed.
    """
    pending = (url for url in urls if url.startswith("https:"))
    expiry_dates: dict[str, datetime] = {}

    async def run_worker() -> None:
        for url in pending:
            with suppress(OSError, ValueError):
                async with active_timeout(_HANDSHAKE_TIMEOUT_S):
                    expiry_dates[url] = x509.load_der_x509_certificate(
                        await _fetch_certificate(url, tls, relay)
                    ).not_valid_after_utc

    if tls is not None:
        with suppress(TimeoutError):
            async with active_timeout(_TOTAL_TIMEOUT_S):
                await asyncio.gather(*(run_worker() for _ in range(_CONCURRENCY)))
    return expiry_dates


async def _fetch_certificate(url: str, tls: ssl.SSLContext | None, relay: Relay | None) -> bytes:
    """Fetch the server certificate, retrying without verification if it is invalid, for example expired.

    The `tls` context is tried first, because the server may require its client certificate.
    """
    try:
        return await _perform_handshake(url, tls, relay)
    except ssl.SSLCertVerificationError:
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        return await _perform_handshake(url, unverified, relay)


async def _perform_handshake(url: str, tls: ssl.SSLContext | None, relay: Relay | None) -> bytes:
    parts = urlsplit(url)
    loop = asyncio.get_running_loop()
    host = parts.hostname or ""
    port = parts.port or 443
    if relay is None:
        connection, _ = await loop.create_connection(asyncio.Protocol, host, port, ssl=tls)
    else:
        relayed = await relay(host, port)
        connection, _ = await loop.create_connection(asyncio.Protocol, sock=relayed, ssl=tls, server_hostname=host)
    try:
        return bytes(connection.get_extra_info("ssl_object").getpeercert(binary_form=True))
    finally:
        connection.abort()
