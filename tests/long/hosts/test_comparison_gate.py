"""Tests that use a comparison as an upgrade gate, and confirm each finding on the upgraded node."""

import json
import shlex
from pathlib import Path

import pytest

from shardlift.comparison.generated_queries import Coverage, generate_queries
from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from shardlift.model.comparison import IndexMetadata
from tests.support.engine.application import SampleApplication
from tests.support.real_hosts import breaking_features as features
from tests.support.real_hosts import shop, slow_logs
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.comparison_results import find_files_with_secret, get_source_snapshots
from tests.support.real_hosts.full_cluster import TARGET, create_full_cluster, make_sample_application
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S

GATE = ("--fail-on", "application")
_ROLE = "PUT _plugins/_security/api/roles/shardlift"
_OLD_KNN = {"index_patterns": ["old-knn-*"], "template": {"settings": {"knn": True, "knn.space_type": "l2"}}}
_SIMULATE = 'POST _ingest/pipeline/consuming/_simulate\n{"docs": [{"_source": {"raw": 1}}]}\n'


def get_omission_reasons(omitted: list[dict]) -> dict[str, str]:
    return {name: omission["reason"] for omission in omitted for name in omission["names"]}


def list_breaking_changes(comparison: dict) -> list[tuple]:
    print(json.dumps(comparison, indent=1))
    application = [
        difference
        for difference in comparison["differences"]
        if difference["application"] and difference["alters_results"]
    ]
    assert comparison["differences"][: len(application)] == application
    return [(difference["change"], difference["lines"], difference["objects"]) for difference in application]


def fetch_feature_results(books: BooksCluster, *, fixed: bool) -> dict[str, object]:
    """Exercise each application feature directly on the node, and return the results by feature."""

    def fetch_result(path: str, body: object) -> object:
        response = books.request("POST", f"/{path}", body).json()
        hits = response.get("hits", {})
        fields = [hit.get("fields") for hit in hits.get("hits", ())]
        return "error" in response, response.get("count"), hits.get("total"), fields, response.get("aggregations")

    return {
        "script": fetch_result("shop/_search", features.STORED_SCRIPT),
        "template": fetch_result("shop/_search/template", features.TEMPLATE),
        "weekdays": fetch_result("shop/_search", features.build_weekday_query(fixed=fixed)),
        "pipeline": fetch_result("invoices/_doc", features.INVOICE),
        **{path: fetch_result(path, body) for path, body in features.UNAFFECTED.items()},
    }


def fetch_top_scores(app: SampleApplication) -> dict[int, object]:
    """Return the top score of each query in the corrected query file, keyed by line number."""
    lines = features.build_query_file(fixed=True).splitlines()
    responses = {at + 1: app.request_as_admin(lines[at], json.loads(lines[at + 1])) for at in range(0, len(lines), 2)}
    return {line: response.get("hits", {}).get("max_score") for line, response in responses.items()}


def reserve_logs_for_data_streams(rack: Rack) -> None:
    """Give the running sandbox a template like the built-in one of a full Elasticsearch."""
    body = json.dumps({"index_patterns": ["logs-*-*"], "data_stream": {}, "priority": 100})
    head = f"PUT /_index_template/logs HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    relay = shlex.quote("exec 3<>/dev/tcp/127.0.0.1/19200; cat >&3; cat <&3")
    enter = "sudo nsenter -n -t $(systemctl show -p MainPID --value shardlift-sandbox)"
    assert "acknowledged" in rack.run("h1", f"{enter} bash -c {relay}", f"{head}\r\n\r\n{body}".encode())


def assert_special_queries_match(app: SampleApplication) -> None:
    """Assert that the generated queries for special field types match documents.

    A query that is rejected or matches nothing would silently test nothing.
    """
    matching = set()
    for index in ("logs-forum-eu", "pictures"):
        described = IndexMetadata(index, {}, app.request_as_admin(f"GET {index}")[index]["mappings"])
        for query in generate_queries(
            described, app.request_as_admin(f"GET {index}/_search")["hits"]["hits"], Coverage()
        ):
            if query.field in {"labels", "family", "alert", "at"} and not query.label.startswith("exists"):
                assert app.request_as_admin(f"GET {index}/_search", query.body)["hits"]["total"]["value"], query
                matching.add(query.label)
    assert matching >= {"knn", "has_child", "has_parent", "percolate", "term on a flat object's key"}


def test_ci_gate_fails_on_breaking_changes_and_passes_once_fixed(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, file = create_full_cluster(rack, tmp_path, 1), tmp_path / "queries.txt"
    app, options = make_sample_application(books), ("--queries", str(file), *GATE)
    app.install()
    features.install_breaking_features(books, app)
    assert_special_queries_match(app)
    app.request_as_admin(_ROLE, build_role(EngineKind.OPENSEARCH, upgrades=True, samples=True))
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        file.write_text(features.build_query_file(fixed=False))
        comparison = shop.run_comparison(
            fast_home, tmp_path, TARGET, *options, "--report", str(tmp_path / "report.html")
        )
        assert list_breaking_changes(comparison) == [
            ("fails", [1], ["stored script sold-at"]),
            ("write", [], ["ingest pipeline invoices"]),
            ("total", [3], ["search template relevant"]),
            ("buckets", [5], []),
        ]
        assert (comparison["gate"]["passed"], comparison["tallies"]["file"]["compared"], comparison["notes"]) == (
            False,
            9,
            [],
        )
        assert get_omission_reasons(comparison["objects_left_out"]).keys() == {
            "ingest pipeline consuming",
            "stored script rank",
        }
        assert not any(name.startswith(("security", "top")) for name in get_source_snapshots(comparison))
        assert find_files_with_secret(fast_home, tmp_path) == ["queries.txt"]
        broken_before = fetch_feature_results(books, fixed=False)

        features.store_scripts_and_pipeline(app, fixed=True)
        file.write_text(features.build_query_file(fixed=True) + _SIMULATE)
        comparison = shop.run_comparison(fast_home, tmp_path, TARGET, *options)
        assert (list_breaking_changes(comparison), comparison["gate"]["passed"], comparison["ok"]) == ([], True, False)
        assert get_omission_reasons(comparison["objects_left_out"]).keys() == {"stored script rank"}
        (scoring,) = (difference for difference in comparison["differences"] if difference["application"])
        fixed_before, scores = fetch_feature_results(books, fixed=True), fetch_top_scores(app)

        operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--no-rehearse", "--watch")
    assert fetch_feature_results(books, fixed=True) == fixed_before
    assert [line for line, score in fetch_top_scores(app).items() if score != scores[line]] == scoring["lines"]
    features.store_scripts_and_pipeline(app, fixed=False)
    changed = [
        name for name, result in fetch_feature_results(books, fixed=False).items() if result != broken_before[name]
    ]
    assert changed == ["script", "template", "weekdays", "pipeline"]
    app.check_features()


def test_comparison_of_slow_log_and_template_works_with_older_role(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    books = create_full_cluster(rack, tmp_path, 1)
    app, role = make_sample_application(books), build_role(EngineKind.OPENSEARCH)
    role["cluster_permissions"].append("indices:data/read/scroll*")
    role["index_permissions"].append({"index_patterns": ["*"], "allowed_actions": ["indices:data/read/search"]})
    app.request_as_admin(_ROLE, role)
    slow_logs.truncate_text_log(books)
    slow_logs.create_journal_index(books)
    app.request_as_admin("PUT journal/_alias/long", {"filter": {"range": {"pages": {"gt": 2}}}})
    app.request_as_admin("PUT logs-app-eu", {"settings": {"number_of_replicas": 0}})
    app.request_as_admin("PUT _index_template/old-knn", _OLD_KNN)
    log = slow_logs.record_slow_log(books, tmp_path / "opensearch-2.19.1.gz")
    with start_operator_session(books, fast_home, monkeypatch):
        running = shop.start_comparison(fast_home, tmp_path, TARGET, "--queries", str(log), "--json", "--listen", "90s")
        running.wait_for_message("capturing")
        reserve_logs_for_data_streams(rack)
        assert running.wait(UPGRADE_TIMEOUT_S) == 3
    comparison = json.loads((tmp_path / "output").read_text())
    assert list_breaking_changes(comparison) == [("fails", [], ["index template old-knn"])]
    assert [comparison["tallies"]["file"][key] for key in ("compared", "warned", "not_compared")] == [4, 0, 1]
    assert get_source_snapshots(comparison).keys() == {"journal", "logs-app-eu"}
    assert comparison["notes"][0] == wording


def test_comparison_handles_elasticsearch_slow_logs_and_read_only_index(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    books = open_small_cluster(
        rack, "elasticsearch", 1, build_role(EngineKind.ELASTICSEARCH, upgrades=True, samples=True)
    )
    slow_logs.truncate_text_log(books)
    slow_logs.create_journal_index(books)
    books.request("PUT", "/journal/_alias/long", {"filter": {"range": {"pages": {"gt": 2}}}}).raise_for_status()
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        log = slow_logs.record_slow_log(books, tmp_path / "elasticsearch-7.17.29.gz")
        comparison = shop.run_comparison(fast_home, tmp_path, "8.19.0", "--queries", str(log), *GATE)
        assert (list_breaking_changes(comparison), comparison["tallies"]["objects"]["compared"]) == ([], 1)
        assert [note.partition(" in ")[0] for note in comparison["notes"]] == wording
        assert [comparison["tallies"]["file"][key] for key in ("compared", "warned", "not_compared")] == [4, 0, 1]
        assert comparison["gate"]["failures"] == wording

        operator.run("upgrade", "books", "--to", "8.19.0", "--downtime", "--no-rehearse", "--watch")
        operator.run("task", "finalize", "books")
        log = slow_logs.record_slow_log(books, tmp_path / "elasticsearch-8.19.0.gz")
        shop.take_snapshot(books)
        assert "not compared, because" in operator.run("compare", "books", "--to", "9.2.4", code=3)
        books.request("PUT", "/journal/_block/write").raise_for_status()
        comparison = shop.run_comparison(fast_home, tmp_path, "9.2.4", "--queries", str(log))
    assert (
        list_breaking_changes(comparison),
        get_source_snapshots(comparison),
        comparison["tallies"]["file"]["compared"],
    ) == (
        [],
        {"journal": "nightly"},
        4,
    )
