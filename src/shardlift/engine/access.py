"""TLS setup for cluster connections, and diagnosis of connection failures."""

import hashlib
import socket
import ssl
from collections.abc import Mapping
from dataclasses import replace
from http import HTTPStatus
from urllib.parse import urlsplit

from shardlift.engine.calls import Call, CallError
from shardlift.engine.failures import ResponseTooLargeError, find_http_status_remedy, is_redirect_status
from shardlift.engine.logins import REFUSALS_MAX
from shardlift.engine.transport import Transport
from shardlift.errors import ConnectionProblem, EngineError, ShardliftError, UsageError
from shardlift.messages.diagnose_hints import build_host_diagnose_command
from shardlift.messages.remedy import advise
from shardlift.model import Access, SshAccess
from shardlift.model.values.addresses import format_host_port, format_url_with_port
from shardlift.tls.contexts import create_default_tls_context
from shardlift.tls.pem import convert_to_pem, load_pem_cas, load_pem_cert_chain

_CONNECT_TIMEOUT_S = 10.0
_UNAVAILABLE = {HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT}
_NAME = Call("GET", "/_cluster/health", {"local": "true", "filter_path": "cluster_name"})
_EXPIRED, _NOT_YET_VALID, _WRONG_NAME, _WRONG_ADDRESS = 10, 9, 62, 64  # OpenSSL's X509_V_ERR_*


def create_tls_context(access: Access) -> ssl.SSLContext | None:
    """Create the TLS context for a cluster, or return None for plain HTTP.

    Connects once if a pinned certificate has not been fetched yet. Raises UsageError if a certificate is unusable.
    """
    first = next((url for url in access.urls if url.startswith("https:")), None)
    if first is None:
        return None
    context = create_default_tls_context()
    if access.unverified:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    elif (pinned := resolve_pinned_certificate(access).pinned_pem) is not None:
        context = _create_pinned_context(pinned)
    elif access.ca_pem is not None:
        _load_ca_certificates(context, access.ca_pem)
        context.check_hostname = access.compose is None  # Docker has already selected the container
    if access.client_pem is not None:
        _load_client_identity(context, access.client_pem)
    return context


def _load_ca_certificates(context: ssl.SSLContext, pem: str) -> None:
    try:
        load_pem_cas(context, convert_to_pem(pem.encode()))
    except ValueError as error:
        raise UsageError(
            f"the CA file has no usable certificate: {_describe_error(error)}",
            field="--ca",
            remedy="specify a PEM file that contains -----BEGIN CERTIFICATE-----; Elasticsearch creates "
            "config/certs/http_ca.crt",
        ) from None


def _load_client_identity(context: ssl.SSLContext, pem: str) -> None:
    try:
        load_pem_cert_chain(context, convert_to_pem(pem.encode()))
    except (ssl.SSLError, ValueError) as error:
        reason = _describe_error(error) if "PRIVATE KEY-----" in pem else "the file has no private key"
        raise UsageError(
            f"the client certificate cannot be used: {reason}",
            field="--client-cert",
            remedy="specify a PEM file with the certificate and its private key, without a passphrase",
        ) from None


def resolve_pinned_certificate(access: Access) -> Access:
    """Return the connection settings with the pinned certificate, fetching it from the server if necessary.

    Raises UsageError if no certificate in the server's chain matches the fingerprint.
    """
    first = next((url for url in access.urls if url.startswith("https:")), None)
    if first is None or access.fingerprint is None or access.pinned_pem is not None:
        return access
    return replace(access, pinned_pem=_fetch_certificate(first, access.fingerprint))


def _create_pinned_context(pem: str) -> ssl.SSLContext:
    """Create a TLS context that trusts only the given certificate and those signed by it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # a host name check adds nothing once the certificate is pinned
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the pinned certificate need not be a CA
    context.load_verify_locations(cadata=pem)
    return context


def _fetch_certificate(url: str, fingerprint: str) -> str:
    chain = fetch_certificate_chain(url)
    digests = [hashlib.sha256(certificate).hexdigest() for certificate in chain]
    if fingerprint not in digests:
        raise UsageError(
            f"no certificate of {format_url_with_port(url)} has this fingerprint",
            field="--fingerprint",
            value=fingerprint,
            remedy=f"the server certificate has the fingerprint {digests[0]}; verify it on the node before you use it",
        )
    return ssl.DER_cert_to_PEM_cert(chain[digests.index(fingerprint)])


def fetch_certificate_chain(url: str) -> list[bytes]:
    """Return the server's certificate chain, leaf first. Raises UsageError if the TLS connection fails."""
    parts = urlsplit(url)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with (
            socket.create_connection((parts.hostname or "", parts.port or 443), _CONNECT_TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=parts.hostname) as secure,
        ):
            return secure.get_unverified_chain()
    except OSError as error:
        raise diagnose_connection_error(url, error) from None


class NotListeningError(UsageError):
    """Raised when a host refuses the connection.

    The remedy suggests a `shardlift diagnose` command, which uses the SSH access in `ssh_access` if it is given.
    """

    def __init__(self, url: str, ssh_access: SshAccess | None = None) -> None:
        host = "localhost" if ssh_access and ssh_access.machine else urlsplit(url).hostname or ""
        remedy = advise(
            "check the port (usually 9200), and `network.host` in the node's configuration. "
            "If the node is down, run `{}`. For a container, give `diagnose --compose` its directory instead",
            build_host_diagnose_command([host], ssh_access.user if ssh_access else None),
        )
        super().__init__(f"nothing is listening at {format_host_port(url)}", field="URL", value=url, remedy=remedy)
        self.url = url


def diagnose_connection_error(url: str, error: BaseException) -> UsageError:
    """Convert a connection failure to a UsageError with the likely cause and a remedy."""
    parts = urlsplit(url)
    host_port = format_host_port(url)
    tried = format_url_with_port(url)
    if isinstance(error, ssl.SSLCertVerificationError):
        return _make_certificate_error(url, error)
    if isinstance(error, ssl.SSLError):
        reason = f"{tried} does not support HTTPS: {_describe_error(error)}"
        remedy = f"try http://{parts.netloc}{parts.path}"
    elif isinstance(error, socket.gaierror):
        reason, remedy = (
            f"the host name {parts.hostname!r} does not resolve, so Shardlift cannot reach {host_port}",
            "check the name, or specify a node's IP address",
        )
    elif isinstance(error, ConnectionRefusedError):
        if parts.port:
            return NotListeningError(url)
        reason, remedy = f"nothing is listening at {host_port}", ""
    elif isinstance(error, TimeoutError):
        reason = f"{host_port} did not respond within {_CONNECT_TIMEOUT_S:.0f} s"
        remedy = "check that no firewall blocks connections from this machine"
    elif isinstance(error, ResponseTooLargeError):
        reason, remedy = f"{tried} sent a response that never ends", "check that it is the URL of a node"
    elif parts.scheme == "http":
        reason = f"{tried} closed the connection: {_describe_error(error)}"
        remedy = f"if the cluster uses TLS, specify https://{parts.netloc}{parts.path}"
    else:
        reason, remedy = f"{tried} closed the connection: {_describe_error(error)}", "check the URL, and the node's log"
    if isinstance(error, ConnectionRefusedError | TimeoutError) and not parts.port:
        usual = parts._replace(netloc=f"{host_port.rpartition(':')[0]}:9200").geturl()
        remedy = f"the URL has no port, and nodes usually listen on 9200: try {usual}"
    return UsageError(reason, field="URL", value=url, remedy=remedy)


async def fetch_cluster_name(transport: Transport) -> str:
    """Fetch the cluster name from the first URL that responds.

    The transport prefers that URL for later requests. Raises UsageError or EngineError on failure.
    """
    failure: ShardliftError | None = None
    rejections: list[str] = []
    for url in transport.list_endpoints():
        if len(rejections) == REFUSALS_MAX:
            break
        try:
            response = await transport.send(url, _NAME, timeout_s=_CONNECT_TIMEOUT_S)
        except CallError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                await transport.request(_NAME)  # raises EngineError with the reason and a remedy
            if error.status == HTTPStatus.UNAUTHORIZED:
                rejections.append(str(error))
            else:
                failure = _diagnose_failed_call(url, error)
        else:
            if isinstance(response, Mapping) and "cluster_name" in response:
                transport.record_response(url)
                return str(response["cluster_name"])
            failure = _make_unknown_server_error(url)
    if rejections:
        status = HTTPStatus.UNAUTHORIZED.value
        raise EngineError(
            f"{_NAME.method} {_NAME.path}: {'; '.join(rejections)}",
            status=status,
            remedy=find_http_status_remedy(status, sent_credentials=transport.sends_credentials),
            problem=ConnectionProblem.CREDENTIALS,
        )
    assert failure is not None, "a transport has at least one URL"
    raise failure


def _diagnose_failed_call(url: str, error: CallError) -> UsageError:
    if error.cause is not None:
        return diagnose_connection_error(url, _unwrap_client_error(error.cause))
    if is_redirect_status(error.status):
        return UsageError(str(error), field="URL", value=url, remedy=find_http_status_remedy(error.status))
    return (
        _make_unavailable_error(url, error.status) if error.status in _UNAVAILABLE else _make_unknown_server_error(url)
    )


def _unwrap_client_error(error: object) -> BaseException:
    """Return the underlying TLS or OS error of an aiohttp exception."""
    cause = getattr(error, "certificate_error", None) or getattr(error, "os_error", None) or error
    return cause if isinstance(cause, BaseException) else OSError(str(cause))


def _make_unknown_server_error(url: str) -> UsageError:
    return UsageError(
        f"{format_url_with_port(url)} responded, but it is neither Elasticsearch nor OpenSearch",
        field="URL",
        value=url,
        remedy="specify the URL of the REST API (usually port 9200, not the port of Kibana or Dashboards), including "
        "any path that a proxy requires",
    )


def _make_unavailable_error(url: str, status: int) -> UsageError:
    return UsageError(
        f"{format_url_with_port(url)} returned {status}: a proxy cannot reach any node, or the node is still starting",
        field="URL",
        value=url,
        remedy="specify the URL of a running node, or try again when the nodes have started",
    )


def _make_certificate_error(url: str, error: ssl.SSLCertVerificationError) -> UsageError:
    if error.verify_code == _EXPIRED:
        reason = "has expired"
        remedy = "renew it on the node; until then, use --fingerprint or --insecure to accept it"
    elif error.verify_code == _NOT_YET_VALID:
        reason, remedy = "is not valid yet", "compare the clocks of this machine and the node"
    elif error.verify_code in {_WRONG_NAME, _WRONG_ADDRESS}:
        reason = f"is not valid for {urlsplit(url).hostname}"
        remedy = "use a name that is in the certificate, or pin it with --fingerprint"
    else:
        reason = f"is signed by an untrusted CA ({error.verify_message})"
        remedy = (
            "specify the CA certificate with --ca FILE (Elasticsearch: config/certs/http_ca.crt), or use --fingerprint"
        )
    return UsageError(f"the certificate of {format_url_with_port(url)} {reason}", field="URL", value=url, remedy=remedy)


def _describe_error(error: BaseException) -> str:
    if type(error) is ValueError:  # raised by Shardlift, so the message needs no cleanup
        return str(error)
    text = str(getattr(error, "reason", None) or getattr(error, "strerror", None) or error)
    return " ".join(text.split()).lower() or type(error).__name__
