"""Tests for connecting to and checking existing clusters, including invalid URLs, certificates and credentials."""

import hashlib
import json
import re
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import urlencode

import pytest

from shardlift.engine import calls
from shardlift.engine.clients import connect_to_cluster
from shardlift.errors import EngineError, ShardliftError, UsageError
from shardlift.model import Access
from shardlift.tls.contexts import TlsFiles
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority

NAME_RESPONSE = (200, {"cluster_name": "books"})
# Error responses, keyed by the Authorization header.
AUTH_ERRORS = {
    "Basic wrong": (401, {"error": {"type": "security_exception", "reason": "unable to authenticate"}}),
    "Basic elastic": (403, {"error": {"reason": "action [cluster:monitor/health] is unauthorized for user [x]"}}),
    "Basic open": (403, {"error": {"reason": "no permissions for [cluster:monitor/health] and User [name=x]"}}),
}


class ClusterStubHandler(BaseHTTPRequestHandler):
    """Request handler that serves a cluster's first response.

    It imitates Kibana under /app, and a proxy with no reachable nodes under /502.
    """

    def do_GET(self) -> None:
        status, document = AUTH_ERRORS.get(self.headers.get("authorization", ""), NAME_RESPONSE)
        if self.path.startswith(("/404", "/502")):  # typical responses of Kibana and proxies
            status, document = int(self.path[1:4]), {"statusCode": 404, "error": "Not Found"}
        if self.path.startswith("/secured") and "authorization" not in self.headers:
            status, document = 401, {"error": {"type": "security_exception", "reason": "missing authentication"}}
        body = b"<html>" if self.path.startswith("/app") else json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/html" if body == b"<html>" else "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Suppress request logging to stderr."""


@contextmanager
def serve_cluster_stub(files: TlsFiles | None = None) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), ClusterStubHandler) as server:
        if files is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(files.cert, files.key)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = Thread(target=server.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        try:
            yield f"{'http' if files is None else 'https'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


Start = Callable[..., str]


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def start() -> Iterator[Start]:
    with ExitStack() as open_servers:
        yield lambda files=None: open_servers.enter_context(serve_cluster_stub(files))


async def fetch_cluster_name(access: Access) -> str:
    engine, name = await connect_to_cluster(access)
    await engine.close()
    return name


async def capture_connection_error(access: Access) -> ShardliftError:
    with pytest.raises(ShardliftError) as raised:
        await fetch_cluster_name(access)
    assert raised.value.remedy
    return raised.value


def compute_fingerprint(file: Path) -> str:
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(file.read_text())).hexdigest()


@pytest.mark.slow
async def test_connect_with_ca_fingerprint_path_prefix_or_fallback_url(ca: CertificateAuthority, start: Start) -> None:
    right, wrong_name = (
        start(ca.issue_certificate()),
        start(ca.issue_certificate("other", address="127.0.0.9")),
    )
    plain = start()
    for access in (
        Access((right,), ca_pem=ca.file.read_text()),
        Access((wrong_name,), fingerprint=compute_fingerprint(ca.directory / "other.pem")),
        Access((wrong_name,), unverified=True),
        Access((f"{plain}/behind/a/proxy",)),
        Access(("http://127.0.0.1:1", plain)),
    ):
        assert await fetch_cluster_name(access) == "books", access


@pytest.mark.slow
async def test_invalid_certificates_are_rejected(ca: CertificateAuthority, start: Start) -> None:
    ca_pem = ca.file.read_text()
    old = ca.issue_certificate("old", until=NOW - timedelta(days=1))
    for access, expected in (
        (Access((start(ca.issue_certificate()),)), "an untrusted CA"),
        (
            Access((start(ca.issue_certificate("other", address="127.0.0.9")),), ca_pem=ca_pem),
            "is not valid for 127.0.0.1",
        ),
        (Access((start(old),), ca_pem=ca_pem), "has expired"),
        (Access((start(ca.issue_certificate()),), fingerprint="ab" * 32), "no certificate of"),
        (Access((start(ca.issue_certificate()),), ca_pem="hello"), "no usable certificate"),
        (
            Access((start(ca.issue_certificate()),), ca_pem=ca_pem, client_pem="hello"),
            "client certificate cannot be used",
        ),
    ):
        error = await capture_connection_error(access)
        assert isinstance(error, UsageError)
        assert expected in error.message


async def test_url_without_cluster_gives_helpful_error(ca: CertificateAuthority, start: Start) -> None:
    plain, secure = start(), start(ca.issue_certificate())
    for url, expected, advice in (
        (plain.replace("http", "https"), "does not support HTTPS", f"try {plain}"),
        (secure.replace("https", "http"), "closed the connection", f"specify {secure}"),
        (f"{plain}/app/kibana", "neither Elasticsearch nor OpenSearch", "not the port of Kibana"),
        (f"{plain}/404", "neither Elasticsearch nor OpenSearch", "including any path that a proxy requires"),
        (f"{plain}/502", "returned 502: a proxy cannot reach any node", "the URL of a running node"),
        ("http://127.0.0.1:1", "nothing is listening at 127.0.0.1:1", "usually 9200"),
        (
            "http://no-such-host.invalid:9200",
            "the host name 'no-such-host.invalid' does not resolve",
            "a node's IP address",
        ),
    ):
        error = await capture_connection_error(Access((url,)))
        assert isinstance(error, UsageError)
        assert (error.value, expected in error.message, advice in str(error.remedy)) == (url, True, True), error


async def test_missing_credentials_are_not_reported_as_rejected(start: Start, wording) -> None:
    error = await capture_connection_error(Access((f"{start()}/secured",)))
    assert error.message == wording
    assert "--user" in str(error.remedy)


async def test_auth_error_reports_bad_credentials_or_missing_privilege(start: Start, wording) -> None:
    url = start()
    assert (await capture_connection_error(Access((url,), "Basic wrong"))).message == wording
    for credentials in ("Basic elastic", "Basic open"):
        error = await capture_connection_error(Access((url,), credentials))
        assert isinstance(error, EngineError)
        assert "cluster:monitor/health" in error.message
        assert error.message == wording
        assert "shardlift cluster role" in str(error.remedy)


def test_access_repr_hides_secrets() -> None:
    assert "hush" not in repr(Access(("http://h",), "Basic hush", "hush"))


# ---- Check results for clusters in unusual states ----

THREE_NODES = tuple(RestNode(f"data-{at}", zone=f"z{at}") for at in range(3))


@pytest.fixture
def check(shardlift, tmp_path: Path) -> Callable[[RestCluster], tuple[int, str, str]]:
    """Return a function that runs `shardlift check` against a fake cluster.

    The function returns the exit code, the first line of output, and the full output followed by the HTML report.
    """

    def run(cluster: RestCluster) -> tuple[int, str, str]:
        report = tmp_path / "report.html"
        with serve_cluster(cluster) as url:
            code, out, err = shardlift("check", url, "--to", "opensearch:3.4.0", "--report", str(report))
        assert out, err
        return code, out.splitlines()[0][2:], out + report.read_text()

    return run


def test_target_version_defaults_to_engine_of_cluster(shardlift, wording) -> None:
    with serve_cluster(RestCluster(THREE_NODES)) as url:
        _, out, err = shardlift("check", f"{url}/_stats", "--to", "3.4.x", "--json")
        assert out["target"] == "opensearch:3.4.0", err
        code, _, err = shardlift("check", url, "--to", "the new one")
    assert (code, err) == (2, wording)


@pytest.mark.slow
def test_check_rejects_rolling_upgrade_of_one_or_two_nodes(check, wording) -> None:
    for nodes in (2, 1):
        code, verdict, output = check(RestCluster(THREE_NODES[:nodes]))
        assert (code, verdict) == (3, wording)
        first_finding = output.split("\n\n")[1]
        assert first_finding == wording


def test_check_accepts_partially_upgraded_cluster(check, wording) -> None:
    code, verdict, output = check(RestCluster((RestNode("data-0", "3.4.0"), *THREE_NODES[1:])))
    assert (code, verdict) == (0, wording)
    assert "[jvm_options_fit]\n    data-1, data-2\n" in output
    assert re.findall("<h2>(.*?)</h2>", output) == wording
    detail = output.splitlines()[1].strip()
    assert detail == wording
    assert output.count(detail) == 2, "once in the terminal and once in the HTML report"
    assert "<td>data-1</td>" in output
    assert "<td>data-0</td>" not in output


@pytest.mark.slow
def test_nodes_are_ordered_by_custom_awareness_attribute(shardlift) -> None:
    members = [RestNode(f"data-{at}", zone=f"r{at % 3}") for at in range(6)]
    key = "cluster.routing.allocation.awareness."
    for settings in (
        {f"{key}attributes": "rack_id"},
        {f"{key}attributes": "rack_id,host", f"{key}force.rack_id.values": "r0"},
    ):
        cluster = RestCluster(members, persistent=settings, zone_attribute="rack_id", own_attributes=("host",))
        with serve_cluster(cluster) as url:
            code, report, err = shardlift("check", url, "--to", "opensearch:3.4.0", "--json")
        blocking = [finding for finding in report["findings"] if finding["severity"] == "block"]
        assert (code, blocking) == (0, []), err
        # The elected master is data-0, so its rack comes last.
        assert [node["name"][-1] for node in report["forecast"]["nodes"]] == list("142530")


@pytest.mark.slow
def test_check_predicts_index_creation_during_upgrade(check, wording) -> None:
    """A new index is created every ten minutes, and the upgrade takes up to twelve."""
    output = check(RestCluster(THREE_NODES, indices=450, new_each_s=600))[2]
    assert next(line for line in output.splitlines() if "[new_indices_due]" in line) == wording


@pytest.mark.slow
def test_check_fails_during_another_rolling_restart(check, wording) -> None:
    settings = {"cluster.routing.allocation.enable": "primaries"}
    missing = (RestNode("data-0", joined=False), *THREE_NODES[1:])
    code, verdict, output = check(RestCluster(missing, persistent=settings))
    assert (code, "allocation.enable" in verdict) == (3, True)
    assert verdict == wording
    advice = output.splitlines()[1].strip()
    assert advice == wording
    assert output.count(advice) == 2, "once in the terminal and once in the HTML report"
    code, verdict, _ = check(RestCluster(THREE_NODES, leaving=("data-1",)))
    assert (code, "data-1" in verdict) == (3, True)
    assert verdict == wording
    for one_sign in (RestCluster(THREE_NODES, persistent=settings), RestCluster(missing)):
        assert check(one_sign)[1] == wording


@pytest.mark.slow
def test_check_reports_missing_privileges_first(check, shardlift, wording) -> None:
    code, verdict, output = check(RestCluster(THREE_NODES, refused=("/_snapshot", "/_nodes/stats")))
    assert (code, verdict) == (3, wording)
    assert next(line for line in output.splitlines() if "GET /_snapshot/_status" in line) == wording
    assert output.count("shardlift cluster role opensearch") == 2, "once in the terminal and once in the HTML report"
    assert "\n    shardlift cluster role opensearch\n" in output
    assert check(RestCluster(THREE_NODES, refused=("/_dangling",)))[:2] == (0, wording)
    with serve_cluster(RestCluster(THREE_NODES, refused=("/_cluster/state",))) as url:
        code, _, err = shardlift("check", url, "--to", "opensearch:3.4.0")
    assert (code, "cluster:x/_cluster/state" in err, "cluster role" in err) == (1, True, True)


def test_node_names_can_contain_spaces_and_unicode(check) -> None:
    names = ("Knoten eins", "узел <b>2</b>", "節点\u202e3")
    code, _, output = check(RestCluster([RestNode(name) for name in names]))
    assert code == 0
    for shown in ("<td>Knoten eins</td>", "узел <b>2</b>  keeps", "<td>узел &lt;b&gt;2&lt;/b&gt;</td>"):
        assert shown in output
    assert "<td>узел <b>" not in output
    assert "\u202e" not in output, "this character would reverse the rest of the line"


@pytest.mark.long
@pytest.mark.slow
def test_check_of_1000_nodes_needs_at_most_13_requests_and_2_for_its_repository(shardlift) -> None:
    cluster = RestCluster([RestNode(f"data-{at}", zone=f"z{at % 3}") for at in range(1000)], indices=10_000, replicas=3)
    # Generate these responses in advance, because the fake is slow on a busy machine.
    for call in (calls.ROUTING, calls.build_metadata_call(templates=True), calls.STATS_WITH_SIZES):
        cluster.build_response(f"{call.path}?{urlencode(call.params)}")
    with serve_cluster(cluster) as url:
        code, report, err = shardlift("check", url, "--to", "opensearch:3.4.0", "--json")
    assert (code, report["nodes"], report["shards"]) == (0, 1000, 40_000), err
    assert [finding["rule"] for finding in report["findings"]] == [
        "bootstrap_over",
        "defaults_unchanged",
        "jvm_options_fit",
    ]
    # On a busy machine, the cluster UUID is requested again from a node that failed to respond.
    others = [path for path, _ in cluster.requests if not path.endswith("filter_path=cluster_uuid")]
    for_repository = [path for path in others if path.startswith(("/_snapshot/shardlift", "/_recovery"))]
    assert len(for_repository) == 2
    assert len(others) - len(for_repository) <= 13, "\n".join(others)
    assert sum(size for _, size in cluster.requests) < 15e6
