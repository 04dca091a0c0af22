"""Public reports in which an application broke on a new version, and the commands that predict each of them.

The selection is model-labelled, and was made before any report was tried. The data and requests are our own. A command
predicts a report if it names the feature or request that breaks. Known misses are asserted too, so that the figures in
docs/dev/benchmarks.md stay true.
"""

import json
import re
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.diagnosis.package_node import HOST, URL, PackageNode
from tests.support.engine.unsecured_packages import build_unsecured_debs
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.rack import BACKUPS, Rack
from tests.support.real_hosts.shop import run_comparison
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S

CHECK, COMPARE, COMPARE_WITH_FILE = "check", "compare", "compare --queries"


@dataclass(frozen=True)
class PublicReport:
    """An application's requests, and how they break.

    `requests`: in console format. The application depends on the response to the last one.
    `works`: a pattern for that response on the old version.
    `broken`: the same for the new version, or None if the test hosts cannot reproduce the report.
    `cause`: a pattern for a finding that names the cause.
    """

    url: str
    requests: Sequence[str]
    works: str
    broken: str | None
    cause: str
    predicted_by: Sequence[str]


def format_request(line: str, *bodies: object) -> str:
    return "\n".join([line, *map(json.dumps, bodies), ""])


TYPED_BULK = PublicReport(
    url="https://github.com/log4js-node/logstashHTTP/pull/49",
    requests=[format_request("POST /_bulk", {"index": {"_index": "events", "_type": "event"}}, {"text": "Order paid"})],
    works='"errors":false',
    broken=r"unknown parameter \[_type\]",
    cause="types in bulk requests",
    predicted_by=[CHECK],
)
# Only new indices are affected. This application rebuilds its index on each run.
MISSING_VECTOR = PublicReport(
    url="https://github.com/langchain4j/langchain4j/issues/4017",
    requests=[
        format_request("DELETE /passages?ignore_unavailable=true"),
        format_request("PUT /passages", {"mappings": {"properties": {"vector": {"type": "dense_vector", "dims": 3}}}}),
        format_request("PUT /passages/_doc/1?refresh=true", {"text": "Oak", "vector": [0.5, 0.25, 1.0]}),
        format_request("POST /passages/_search", {"knn": {"field": "vector", "query_vector": [1, 0, 1], "k": 1}}),
    ],
    works=r'"vector": ?\[0.5',
    broken='"_source":{"text":"Oak"}',
    cause="exclude_source_vectors",
    predicted_by=[CHECK, COMPARE, COMPARE_WITH_FILE],
)
_RANGES = [{"to": 20}, {"from": 20, "to": 40}, {"from": 40}]
_FACETS = {
    "a0": {"range": {"field": "stock", "ranges": _RANGES}},
    "a1": {"range": {"field": "price", "ranges": _RANGES}},
}
TWO_RANGE_AGGREGATIONS = PublicReport(
    url="https://github.com/opensearch-project/OpenSearch/issues/20473",
    requests=[format_request("POST /furniture/_search", {"size": 0, "aggs": _FACETS})],
    works='"buckets"',
    broken="array_index_out_of_bounds_exception",
    cause="out.of.bounds|range aggregations",
    predicted_by=[COMPARE_WITH_FILE],
)
_WILDCARD = {"wildcard": {"name": {"value": "*chair*", "case_insensitive": True}}}
CASE_INSENSITIVE_WILDCARD = PublicReport(
    url="https://github.com/opensearch-project/OpenSearch/issues/18721",
    requests=[format_request("POST /furniture/_search", {"query": _WILDCARD, "highlight": {"fields": {"name": {}}}})],
    works="<em>Armchair",
    broken="runAutomaton",
    cause="runAutomaton|case.insensitive",
    predicted_by=[COMPARE_WITH_FILE],
)
# This depends on the host. 3.3.2 reported -1 on Java 25 with cgroup v1 controllers, which the test hosts lack.
NEGATIVE_CPU_USAGE = PublicReport(
    url="https://github.com/prometheus-community/elasticsearch_exporter/issues/1101",
    requests=[format_request("GET /_nodes/stats/process")],
    works=r'"percent":\d',
    broken=None,
    cause=r"cpu\.percent|CPU usage",
    predicted_by=[],
)
REPORTS = {
    ("elasticsearch", "7.17.29", "8.19.0"): [TYPED_BULK],
    ("elasticsearch", "8.19.0", "9.2.4"): [MISSING_VECTOR],
    ("opensearch", "1.3.20", "2.19.4"): [TWO_RANGE_AGGREGATIONS],
    ("opensearch", "2.19.4", "3.3.2"): [CASE_INSENSITIVE_WILDCARD, NEGATIVE_CPU_USAGE],
}


def send_requests(node: PackageNode, requests: Sequence[str]) -> str:
    """Send requests until one fails, and return the last response."""
    with node.open_client() as client:
        for request in requests:
            line, _, body = request.partition("\n")
            response = client.request(*line.split(), content=body, headers={"Content-Type": "application/json"})
            if response.is_error:
                break
    return str(response.text)


def start_node(node: PackageNode, version: str) -> None:
    BooksCluster(node.rack, node.home, hosts=(HOST,)).boot(saved=False)
    source = f"deb [trusted=yes] file:/srv/share/{build_unsecured_debs().name} ./\n"
    node.run("sudo tee /etc/apt/sources.list.d/local.list", source)
    security = "xpack.security.enabled: false\n" if node.engine == "elasticsearch" else ""
    node.set_up(version, f"discovery.type: single-node\npath.repo: {BACKUPS}\n{security}")
    node.start()


def create_index_and_repository(node: PackageNode) -> None:
    fields = {"name": {"type": "keyword"}, "stock": {"type": "integer"}, "price": {"type": "double"}}
    products = [{"name": f"Armchair {at % 50}", "stock": at % 70, "price": at * 1.5} for at in range(3000)]
    lines = [line for product in products for line in ({"index": {}}, product)]
    requests = [
        format_request("PUT /_snapshot/shardlift", {"type": "fs", "settings": {"location": node.home.name}}),
        format_request("PUT /furniture", {"mappings": {"properties": fields}}),
        format_request("POST /furniture/_bulk?refresh=true&filter_path=errors", *lines),
    ]
    assert send_requests(node, requests) == '{"errors":false}'


def run_check(home: Path, target: str, *options: str) -> str:
    """Return the output of the check, which a prediction may block."""
    with tempfile.TemporaryDirectory() as directory:
        output, errors = Path(directory, "output"), Path(directory, "errors")
        words = ("check", "books", "--to", target, "--downtime", *options)
        process = ShardliftProcess(home, *words, output=output, errors=errors)
        assert process.wait(UPGRADE_TIMEOUT_S) in {0, 3}, errors.read_text()
        return output.read_text()


def upgrade_despite_predictions(home: Path, target: str) -> None:
    findings = json.loads(run_check(home, target, "--json"))["findings"]
    ignored = {f"--ignore-rule={finding['rule']}" for finding in findings if finding["severity"] == "block"}
    words = ("upgrade", "books", "--to", target, "--downtime", *ignored, "--watch")
    run_cli_command(home, *words, timeout_s=UPGRADE_TIMEOUT_S)


def collect_findings(home: Path, directory: Path, target: str, reports: Sequence[PublicReport]) -> dict[str, str]:
    """Return the findings of each command. The check runs first, because it would repeat a comparison's result."""
    queries = directory / "queries.txt"
    requests = [request for report in reports for request in report.requests]
    queries.write_text("\n".join([*requests, "GET /furniture/_search"]))  # a file without any search is refused
    findings = {CHECK: " ".join(run_check(home, target).split())}
    for command, options in ((COMPARE, ()), (COMPARE_WITH_FILE, ("--queries", str(queries)))):
        comparison = run_comparison(home, directory, target, *options)
        explained_defaults = [default for default in comparison["changed_defaults"] if default["effect"]]
        findings[command] = json.dumps([comparison["differences"], explained_defaults])
    return findings


@pytest.mark.parametrize("hop", REPORTS, ids="-".join)
def test_reported_breakages_are_reproduced_and_predicted_as_documented(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hop: tuple[str, str, str]
) -> None:
    (engine, version, target), reports = hop, REPORTS[hop]
    node = PackageNode(rack, fast_home, engine)
    start_node(node, version)
    create_index_and_repository(node)
    for report in reports:
        assert re.search(report.works, send_requests(node, report.requests)), report.url

    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))
    run_cli_command(fast_home, "cluster", "adopt", "books", URL, "--ssh", "ops@")
    run_cli_command(fast_home, "snapshot", "create", "books")
    findings = collect_findings(fast_home, tmp_path, target, reports)
    upgrade_despite_predictions(fast_home, target)

    for report in reports:
        if report.broken:
            assert re.search(report.broken, send_requests(node, report.requests)), report.url
    for report in reports:
        predicted_by = [command for command, text in findings.items() if re.search(report.cause, text)]
        assert predicted_by == report.predicted_by, (report.url, findings)
