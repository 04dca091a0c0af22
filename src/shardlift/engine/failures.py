"""Descriptions of failed requests and of the engine's error responses."""

import errno
import re
from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import TypeGuard

import aiohttp
from yarl import URL

from shardlift.messages.destructive_advice import add_warnings
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import advise

CLUSTER_BLOCK = "cluster_block_exception"
INDEX_EXISTS = "resource_already_exists_exception"
SNAPSHOT_IN_PROGRESS = "snapshot_in_progress_exception"
_LENGTH_MAX = 500
_CAUSES_MAX = 10  # real responses never nest causes more deeply
_CLASS_NAME = re.compile(r"([A-Za-z]{1,100}Exception)\[")


class ResponseTooLargeError(aiohttp.ClientPayloadError):
    """Raised when a response exceeds the size limit.

    The limit protects against a broken or malicious node that sends an endless response.
    """


def is_connection_refused(cause: Exception | None) -> bool:
    """Return whether the connection was refused or the host is unreachable, in which case retrying is pointless."""
    return isinstance(cause, OSError) and cause.errno in (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH)


def is_certificate_error(cause: Exception | None) -> TypeGuard[aiohttp.ClientConnectorCertificateError]:
    return isinstance(cause, aiohttp.ClientConnectorCertificateError)


def is_redirect_status(status: int | None) -> bool:
    return status is not None and HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST


def format_redirect_target(request_url: URL, target: str) -> str:
    """Return the target URL of a redirect, without the parts that could contain secrets."""
    try:
        location = request_url.join(URL(target)).with_user(None).with_query(None).with_fragment(None)
    except ValueError:
        return "an invalid URL"
    return to_printable(location)[:_LENGTH_MAX]


def find_http_status_remedy(status: int | None, *, sent_credentials: bool = True) -> str | None:
    """Return the remedy for a redirect, 401 or 403 response, or None for any other status."""
    if is_redirect_status(status):
        return "Shardlift does not follow redirects: specify the engine's own URL, with https if it uses TLS"
    if status == HTTPStatus.UNAUTHORIZED and not sent_credentials:
        return (
            "specify --user, --api-key-file, --token-file, or a --client-cert that the cluster accepts. If the cluster "
            "is already adopted, adopt it again with that option"
        )
    if status == HTTPStatus.UNAUTHORIZED:
        return "check the username and password, the API key or the token"
    if status == HTTPStatus.FORBIDDEN:
        return advise(
            "`shardlift cluster role ENGINE` prints the role that the account needs; --upgrade also prints the "
            "roles for upgrades, snapshots and restores"
        )
    return None


def extract_missing_privilege(reason: str) -> str | None:
    """Return the denied action in an error message, such as `cluster:monitor/state`, or None."""
    match = re.search(r"(?:action|no permissions for) \[((?:[^\[\]]|\[\w+\])+)\]", reason)
    return match[1] if match else None


def describe_connection_failure(cause: Exception, timeout_s: float) -> str:
    if isinstance(cause, TimeoutError):
        return f"did not respond within {timeout_s:.1f} s"
    if isinstance(cause, ResponseTooLargeError):
        return str(cause)
    if is_certificate_error(cause):
        reason = getattr(cause.certificate_error, "verify_message", None) or cause.certificate_error
        return f"has a certificate that Shardlift does not trust ({to_printable(reason)})"
    if alert := find_tls_alert(cause):
        return f"refused the TLS connection ({alert})"
    return f"{'refused' if is_connection_refused(cause) else 'dropped'} the connection"


def find_tls_alert(cause: BaseException | None) -> str | None:
    """Return the alert with which the other side has refused a TLS connection."""
    match = re.search(r"(?:tlsv13?|sslv3|ssl/tls) alert ([a-z ]*[a-z])", str(cause))
    return match[1] if match else None


def describe_error_response(name: str, status: int, reason: str) -> str:
    if status == HTTPStatus.FORBIDDEN and (action := extract_missing_privilege(reason)):
        return f"the account lacks the privilege {action}"
    return (
        f"{name} rejected the credentials"
        if status == HTTPStatus.UNAUTHORIZED
        else f"{name} returned {status}: {reason}"
    )


def format_engine_error(info: object, fallback: object) -> str:
    """Format an error response as `type: reason`, plus its root cause if different.

    The engine's text is limited to 500 characters. A warning follows if it suggests a destructive action.
    """
    error = info.get("error") if isinstance(info, Mapping) else None
    if isinstance(error, Mapping):
        text = _format_cause(error)
        *_, root = _iter_causes(error)
        if (cause := _format_cause(root)) not in text:
            text = f"{text}, caused by {cause}"
    else:
        text = str(error or fallback)
    before, marker, quoted = " ".join(text.split()).partition(" for uri [")
    uri, bracket, after = quoted.partition("]")
    text = before + marker + uri.partition("?")[0] + bracket + after  # the query string can fill several lines
    return add_warnings(text if len(text) <= _LENGTH_MAX else text[: _LENGTH_MAX - 3] + "...", full_text=text)


def parse_error_types(body: object) -> frozenset[str]:
    """Return the types of an error response and of its causes.

    With `http.detailed_errors.enabled: false`, the error is a text that starts with the name of a Java class.
    """
    error = body.get("error") if isinstance(body, Mapping) else None
    if isinstance(error, str) and (match := _CLASS_NAME.match(error)):
        return frozenset({re.sub(r"\B([A-Z])", r"_\1", match[1]).lower()})
    return frozenset(str(cause.get("type")) for cause in _iter_causes(error))


def _format_cause(error: Mapping[str, object]) -> str:
    kind = error.get("type")
    reason = error.get("reason")
    return f"{kind}: {reason}" if reason else str(kind)


def _iter_causes(error: object) -> Iterator[Mapping[str, object]]:
    """Yield an error, and then its causes."""
    for _ in range(_CAUSES_MAX + 1):
        if not isinstance(error, Mapping):
            return
        yield error
        error = error.get("caused_by")
