"""Tests for parsing URLs, socket addresses and certificate fingerprints from user input."""

import socket

import pytest

from shardlift.engine.access import diagnose_connection_error
from shardlift.model.values import InvalidValueError
from shardlift.model.values.addresses import (
    format_host_port,
    parse_cluster_urls,
    parse_fingerprint,
    parse_socket_address,
)

NODE = "https://node:9200"
PAIRS = ["BE", "A1", "00", "7F"] * 8
DIGITS = "".join(PAIRS).lower()


@pytest.mark.parametrize(
    ("typed", "urls"),
    [
        (NODE, (NODE,)),
        ("HTTPS://node:9200/ ", (NODE,)),
        ("\u201chttps://node:9200\u201d", (NODE,)),
        ("https://node:9200/_cluster/health?pretty", (NODE,)),
        ("https://node:9200/_stats", (NODE,)),
        ("https://node:9200/_aliases", (NODE,)),
        ("https://proxy/_es/_tasks", ("https://proxy/_es",)),
        ("https://node:9200/?pretty", (NODE,)),
        ("https://proxy/logs/_cat/nodes", ("https://proxy/logs",)),
        ("https://_es.internal/_cat", ("https://_es.internal",)),
        ("http://[::1]:9200", ("http://[::1]:9200",)),
        ("https://a; https://b,https://c https://a", ("https://a", "https://b", "https://c")),
        (["https://a ", "https://b"], ("https://a", "https://b")),
    ],
)
def test_cluster_urls_are_normalized(typed: object, urls: tuple[str, ...]) -> None:
    assert parse_cluster_urls(typed) == urls


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        ("node-1:9200", "'node-1:9200' does not start with https:// or http://; write it as https://node-1:9200"),
        ("ftp://node", "'ftp://node' is not a URL"),
        ("https://", "is not a URL"),
        ("https://node:92000", "is not a URL"),
        ("https://node:port", "is not a URL"),
        ("ops:hidden-horse@node", "this URL does not start with https://"),
    ],
)
def test_invalid_cluster_url_is_rejected(typed: str, problem: str) -> None:
    with pytest.raises(InvalidValueError) as refused:
        parse_cluster_urls(typed)
    assert problem in str(refused.value)
    assert "hidden-horse" not in str(refused.value)


@pytest.mark.parametrize(
    "typed",
    [
        DIGITS,
        ":".join(PAIRS),
        " ".join(PAIRS),
        "sha256 Fingerprint=" + ":".join(PAIRS),
        "SHA256 Fingerprint=" + ":".join(PAIRS) + "\n",
        "SHA256:" + ":".join(PAIRS),
        "SHA-256: " + " ".join(PAIRS),
    ],
)
def test_fingerprint_accepts_openssl_browser_and_engine_formats(typed: str) -> None:
    assert parse_fingerprint(typed) == DIGITS


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        (":".join(PAIRS[:20]), "is a SHA-1 fingerprint"),
        ("SHA1 Fingerprint=" + ":".join(PAIRS[:20]), "is a SHA-1 fingerprint"),
        (DIGITS[1:], "is not a SHA-256 fingerprint, which has 64 hex digits"),
        ("", "is not a SHA-256 fingerprint"),
    ],
)
def test_invalid_fingerprint_is_rejected(typed: str, problem: str) -> None:
    with pytest.raises(InvalidValueError) as refused:
        parse_fingerprint(typed)
    assert problem in str(refused.value)


@pytest.mark.parametrize(
    ("url", "place"),
    [("https://node/logs", "node:443"), ("http://ops:secret@node", "node:80"), ("http://[::1]:9200", "[::1]:9200")],
)
@pytest.mark.parametrize("cause", [ConnectionRefusedError, TimeoutError, socket.gaierror, ConnectionResetError])
def test_connection_error_includes_host_and_port(url: str, place: str, cause: type[OSError]) -> None:
    assert format_host_port(url) == place
    message = diagnose_connection_error(url, cause()).message
    assert place in message
    assert "secret" not in message


def test_url_without_port_suggests_port_9200() -> None:
    assert str(diagnose_connection_error("https://node/logs", ConnectionRefusedError()).remedy).endswith(
        "try https://node:9200/logs"
    )


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        *((f"{prefix}/run/lb.sock", "/run/lb.sock") for prefix in ("", "unix@", "unix://", "UNIX:")),
        *((f"{prefix}lb:9999", "lb:9999") for prefix in ("", "ipv4@", "tcp://")),
        ("unix:9999", "unix:9999"),
    ],
)
def test_socket_address_accepts_haproxy_docker_and_socat_formats(typed: str, read: str) -> None:
    assert parse_socket_address(typed) == read
