"""Tests for reading the expiry dates of server certificates."""

import ssl
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.engine.handshake import fetch_expiry_dates
from tests.support.clusters.engine_servers import FakeNode, FakeResponse, find_unused_url, respond_with, serve_nodes
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority, make_client_ssl_context


@pytest.mark.parametrize("hours", [2, -2])
async def test_handshake_returns_certificate_expiry(tmp_path: Path, hours: int) -> None:
    ca, expiry = CertificateAuthority(tmp_path), (NOW + timedelta(hours=hours)).replace(microsecond=0)
    ca.issue_certificate("node", until=expiry)
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(tmp_path / "node.pem", tmp_path / "node.key")
    node, plain = FakeNode(respond_with(FakeResponse())), FakeNode(respond_with(FakeResponse()))
    async with serve_nodes(node, tls=served), serve_nodes(plain):
        urls = ((await find_unused_url()).replace("http", "https"), plain.url, node.url)
        assert await fetch_expiry_dates(urls, make_client_ssl_context(ca.file)) == {node.url: expiry}
    assert node.requests == []
