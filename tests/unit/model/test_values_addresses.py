"""Tests for parsing URLs, socket addresses and certificate fingerprints from user input."""

from __future__ import annotations

import socket

import pytest

from shardlift.engine.access import unreachable
from shardlift.model.values import WrongValueError
from shardlift.model.values.addresses import address, cluster_urls, fingerprint, socket_address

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
def test_the_urls_of_a_cluster(typed: object, urls: tuple[str, ...]) -> None:
    assert cluster_urls(typed) == urls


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
def test_what_is_no_url_of_a_cluster(typed: str, problem: str) -> None:
    with pytest.raises(WrongValueError) as refused:
        cluster_urls(typed)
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
def test_a_fingerprint_as_openssl_browsers_and_engines_print_it(typed: str) -> None:
    assert fingerprint(typed) == DIGITS


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        (":".join(PAIRS[:20]), "is a SHA-1 fingerprint"),
        ("SHA1 Fingerprint=" + ":".join(PAIRS[:20]), "is a SHA-1 fingerprint"),
        (DIGITS[1:], "is not a SHA-256 fingerprint, which has 64 hex digits"),
        ("", "is not a SHA-256 fingerprint"),
    ],
)
def test_what_is_no_fingerprint(typed: str, problem: str) -> None:
    with pytest.raises(WrongValueError) as refused:
        fingerprint(typed)
    assert problem in str(refused.value)


@pytest.mark.parametrize(
    ("url", "place"),
    [("https://node/logs", "node:443"), ("http://ops:secret@node", "node:80"), ("http://[::1]:9200", "[::1]:9200")],
)
@pytest.mark.parametrize("cause", [ConnectionRefusedError, TimeoutError, socket.gaierror, ConnectionResetError])
def test_an_error_shows_the_address_that_was_tried(url: str, place: str, cause: type[OSError]) -> None:
    assert address(url) == place
    message = unreachable(url, cause()).message
    assert place in message
    assert "secret" not in message


def test_a_url_without_a_port_suggests_that_of_the_engines() -> None:
    assert str(unreachable("https://node/logs", ConnectionRefusedError()).remedy).endswith("try https://node:9200/logs")


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        *((f"{prefix}/run/lb.sock", "/run/lb.sock") for prefix in ("", "unix@", "unix://", "UNIX:")),
        *((f"{prefix}lb:9999", "lb:9999") for prefix in ("", "ipv4@", "tcp://")),
        ("unix:9999", "unix:9999"),
    ],
)
def test_a_socket_as_haproxy_docker_and_socat_write_it(typed: str, read: str) -> None:
    assert socket_address(typed) == read
