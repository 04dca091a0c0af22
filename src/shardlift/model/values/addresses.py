"""Parsers for URLs, socket addresses and certificate fingerprints."""

import re
from urllib.parse import urlsplit

from shardlift.model.values import InvalidValueError, parse_comma_list, require_short_input, strip_input

_PREFIX = re.compile(r"(sha-?(?:1|256))?\s*(fingerprint)?\s*[=:]?\s*", re.IGNORECASE)
_SHA256, _SHA1 = 64, 40  # hex digits
_SEPARATOR = re.compile(r"[\s;]+")
# API endpoints that users copy from documentation. Any other path may be a proxy prefix, even one such as /_es.
_API_ENDPOINT = re.compile(
    r"/_(?:alias(?:es)?|all|analyze|bulk|cat|ccr|cluster|component_template|count|data_stream|field_caps|flush|ilm"
    r"|health_report|index_template|ingest|license|list|mappings?|migration|ml|msearch|nodes|opendistro|plugins"
    r"|recovery|refresh|reindex|remote|resolve|search|security|segments|settings|shard_stores|slm|snapshot|sql|ssl"
    r"|stats|tasks|template|transform|upgrade|watcher|xpack)\b"
)
_PORTS = {"http": 80, "https": 443}
_FAMILY = re.compile(r"(?:unix|ipv4|ipv6|tcp[46]?)(?:@|://)|unix:(?=/)", re.IGNORECASE)
_HOST = re.compile(r"[\w.:%-]+")


def parse_cluster_urls(value: object) -> tuple[str, ...]:
    """Parse URLs from a list, or a string separated by commas, semicolons or spaces. Raises InvalidValueError."""
    return tuple(
        dict.fromkeys(
            parse_cluster_url(url) for part in parse_comma_list(value) for url in _SEPARATOR.split(part) if url
        )
    )


def parse_cluster_url(text: str) -> str:
    """Return the base URL of a REST API, removing any endpoint such as `/_cluster/health?pretty`.

    A proxy's path prefix is kept. Raises InvalidValueError.
    """
    parts = urlsplit(parse_http_url(text))
    return f"{parts.scheme}://{parts.netloc}{_API_ENDPOINT.split(parts.path)[0].rstrip('/')}"


def parse_http_url(text: str) -> str:
    """Validate an HTTP URL, lowercase its scheme and remove trailing slashes.

    Raises InvalidValueError, whose message omits the URL if it contains credentials.
    """
    url = strip_input(text)
    shown, example = ("this URL", "https://node-1:9200") if "@" in url else (repr(url), f"https://{url}")
    if url and "://" not in url:
        raise InvalidValueError(
            f"{shown} does not start with https:// or http://",
            f"write it as {example} or {example.replace('https', 'http', 1)}",
        )
    scheme, _, rest = url.partition("://")
    try:
        parts = urlsplit(url)
        usable = parts.scheme in {"http", "https"} and _HOST.fullmatch(parts.hostname or "") and parts.port != 0
    except ValueError:  # invalid port or IPv6 address
        usable = False
    if not usable:
        raise InvalidValueError(f"{shown} is not a URL", "write it as https://node-1:9200")
    return f"{scheme.lower()}://{rest.rstrip('/')}"


def format_host_port(url: str) -> str:
    """Return a URL's `host:port` for error messages, with the default port if needed and without credentials."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        port = parts.port or _PORTS.get(parts.scheme)
    except ValueError:
        raise InvalidValueError("this is not a URL", "write it as https://node-1:9200") from None
    return bracket_ipv6(host) + (f":{port}" if port else "")


def bracket_ipv6(host: str) -> str:
    """Return a host in the form that a colon can follow, with brackets around an IPv6 address."""
    return f"[{host}]" if ":" in host else host


def build_url(host: str, port: int, *, tls: bool = False) -> str:
    return f"{'https' if tls else 'http'}://{bracket_ipv6(host)}:{port}"


def format_url_with_port(url: str) -> str:
    """Return the URL with an explicit port and without credentials."""
    netloc = format_host_port(url)
    return urlsplit(url)._replace(netloc=netloc).geturl()


def parse_socket_address(text: str) -> str:
    """Return a socket path or HOST:PORT, removing HAProxy, Docker or socat prefixes (`ipv4@`, `unix://`, `unix:`)."""
    plain = strip_input(text)
    return plain[match.end() :] if (match := _FAMILY.match(plain)) else plain


def parse_fingerprint(text: str) -> str:
    """Return a SHA-256 fingerprint as 64 hex digits, from any form that openssl, browsers and engines print.

    Raises InvalidValueError.
    """
    digits = re.sub(r"[\s:-]", "", strip_input(_PREFIX.sub("", require_short_input(text), count=1))).lower()
    if re.fullmatch(f"[0-9a-f]{{{_SHA256}}}", digits):
        return digits
    problem = (
        "is a SHA-1 fingerprint" if len(digits) == _SHA1 else "is not a SHA-256 fingerprint, which has 64 hex digits"
    )
    raise InvalidValueError(
        f"{strip_input(text)!r} {problem}", "get it with `openssl x509 -in FILE -noout -fingerprint -sha256`"
    )
