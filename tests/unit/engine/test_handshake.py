"""Tests for reading the expiry dates of server certificates."""

from __future__ import annotations

import ssl
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.engine.handshake import served_until
from tests.support.clusters.engine_servers import FakeNode, Reply, always, listening, unused_url
from tests.support.fake_hosts.certificates import NOW, Authority, trusting


@pytest.mark.parametrize("hours", [2, -2])
async def test_a_handshake_says_when_the_certificate_ends(tmp_path: Path, hours: int) -> None:
    authority, end = Authority(tmp_path), (NOW + timedelta(hours=hours)).replace(microsecond=0)
    authority.issue("node", until=end)
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(tmp_path / "node.pem", tmp_path / "node.key")
    node, plain = FakeNode(always(Reply())), FakeNode(always(Reply()))
    async with listening(node, tls=served), listening(plain):
        urls = ((await unused_url()).replace("http", "https"), plain.url, node.url)
        assert await served_until(urls, trusting(authority.file)) == {node.url: end}
    assert node.asked == []
