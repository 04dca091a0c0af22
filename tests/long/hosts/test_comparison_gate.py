"""Tests that use a comparison as an upgrade gate, and confirm each finding on the upgraded node."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from shardlift.comparing.made import Coverage, made_for
from shardlift.engine.roles import role_of
from shardlift.model import EngineKind
from shardlift.model.comparison import Described
from tests.support.engine.application import Application
from tests.support.real_hosts import breaking_features as features
from tests.support.real_hosts import shop, slow_logs
from tests.support.real_hosts.books import Books
from tests.support.real_hosts.comparison_results import sources, with_secret
from tests.support.real_hosts.full_cluster import TARGET, application_of, create_full_cluster
from tests.support.real_hosts.operators import operating
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small import open_small_books
from tests.support.real_hosts.upgrades import UPGRADE_S

GATE = ("--fail-on", "application")
_ROLE = "PUT _plugins/_security/api/roles/shardlift"
_OLD_KNN = {"index_patterns": ["old-knn-*"], "template": {"settings": {"knn": True, "knn.space_type": "l2"}}}
_SIMULATE = 'POST _ingest/pipeline/consuming/_simulate\n{"docs": [{"_source": {"raw": 1}}]}\n'


def reasons(omitted: list[dict]) -> dict[str, str]:
    return {name: one["reason"] for one in omitted for name in one["names"]}


def breaking(found: dict) -> list[tuple]:
    print(json.dumps(found, indent=1))
    application = [one for one in found["differences"] if one["application"] and one["alters_results"]]
    assert found["differences"][: len(application)] == application
    return [(one["change"], one["lines"], one["objects"]) for one in application]


def observe(books: Books, *, fixed: bool) -> dict[str, object]:
    """Exercise each application feature directly on the node, and return the results by feature."""

    def result(path: str, body: object) -> object:
        response = books.call("POST", f"/{path}", body).json()
        hits = response.get("hits", {})
        fields = [one.get("fields") for one in hits.get("hits", ())]
        return "error" in response, response.get("count"), hits.get("total"), fields, response.get("aggregations")

    return {
        "script": result("shop/_search", features.STORED_SCRIPT),
        "template": result("shop/_search/template", features.TEMPLATE),
        "weekdays": result("shop/_search", features.weekdays(fixed=fixed)),
        "pipeline": result("invoices/_doc", features.INVOICE),
        **{path: result(path, body) for path, body in features.UNAFFECTED.items()},
    }


def top_scores(app: Application) -> dict[int, object]:
    """Return the top score of each query in the corrected query file, keyed by line number."""
    lines = features.query_file(fixed=True).splitlines()
    responses = {at + 1: app.admin(lines[at], json.loads(lines[at + 1])) for at in range(0, len(lines), 2)}
    return {line: one.get("hits", {}).get("max_score") for line, one in responses.items()}


def reserve_logs_for_data_streams(rack: Rack) -> None:
    """Give the running sandbox a template like the built-in one of a full Elasticsearch."""
    body = json.dumps({"index_patterns": ["logs-*-*"], "data_stream": {}, "priority": 100})
    head = f"PUT /_index_template/logs HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    relay = shlex.quote("exec 3<>/dev/tcp/127.0.0.1/19200; cat >&3; cat <&3")
    enter = "sudo nsenter -n -t $(systemctl show -p MainPID --value shardlift-sandbox)"
    assert "acknowledged" in rack.run("h1", f"{enter} bash -c {relay}", f"{head}\r\n\r\n{body}".encode())


def assert_special_queries_match(app: Application) -> None:
    """Assert that the generated queries for special field types match documents.

    A query that is rejected or matches nothing would silently test nothing.
    """
    matching = set()
    for index in ("logs-forum-eu", "pictures"):
        described = Described(index, {}, app.admin(f"GET {index}")[index]["mappings"])
        for one in made_for(described, app.admin(f"GET {index}/_search")["hits"]["hits"], Coverage()):
            if one.field in {"labels", "family", "alert", "at"} and not one.label.startswith("exists"):
                assert app.admin(f"GET {index}/_search", one.body)["hits"]["total"]["value"], one
                matching.add(one.label)
    assert matching >= {"knn", "has_child", "has_parent", "percolate", "term on a flat object's key"}


def test_the_gate_fails_for_four_real_breaks_and_passes_without_them(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, file = create_full_cluster(rack, tmp_path, 1), tmp_path / "queries.txt"
    app, options = application_of(books), ("--queries", str(file), *GATE)
    app.install()
    features.install(books, app)
    assert_special_queries_match(app)
    app.admin(_ROLE, role_of(EngineKind.OPENSEARCH, upgrades=True, samples=True))
    with operating(books, fast_home, monkeypatch) as operator:
        file.write_text(features.query_file(fixed=False))
        found = shop.compare(fast_home, tmp_path, TARGET, *options, "--report", str(tmp_path / "report.html"))
        assert breaking(found) == [
            ("fails", [1], ["stored script sold-at"]),
            ("write", [], ["ingest pipeline invoices"]),
            ("total", [3], ["search template relevant"]),
            ("buckets", [5], []),
        ]
        assert (found["gate"]["passed"], found["tallies"]["file"]["compared"], found["notes"]) == (False, 9, [])
        assert reasons(found["objects_left_out"]).keys() == {"ingest pipeline consuming", "stored script rank"}
        assert not any(name.startswith(("security", "top")) for name in sources(found))
        assert with_secret(fast_home, tmp_path) == ["queries.txt"]
        broken_before = observe(books, fixed=False)

        features.store_objects(app, fixed=True)
        file.write_text(features.query_file(fixed=True) + _SIMULATE)
        found = shop.compare(fast_home, tmp_path, TARGET, *options)
        assert (breaking(found), found["gate"]["passed"], found["ok"]) == ([], True, False)
        assert reasons(found["objects_left_out"]).keys() == {"stored script rank"}
        (scoring,) = (one for one in found["differences"] if one["application"])
        fixed_before, scores = observe(books, fixed=True), top_scores(app)

        operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--no-rehearse", "--watch")
    assert observe(books, fixed=True) == fixed_before
    assert [line for line, score in top_scores(app).items() if score != scores[line]] == scoring["lines"]
    features.store_objects(app, fixed=False)
    changed = [name for name, result in observe(books, fixed=False).items() if result != broken_before[name]]
    assert changed == ["script", "template", "weekdays", "pipeline"]
    app.check()


def test_a_slow_log_and_a_failing_template_with_the_role_of_1f3a1b29(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_full_cluster(rack, tmp_path, 1)
    app, role = application_of(books), role_of(EngineKind.OPENSEARCH)
    role["cluster_permissions"].append("indices:data/read/scroll*")
    role["index_permissions"].append({"index_patterns": ["*"], "allowed_actions": ["indices:data/read/search"]})
    app.admin(_ROLE, role)
    slow_logs.truncate_text_log(books)
    slow_logs.create_journal(books)
    app.admin("PUT journal/_alias/long", {"filter": {"range": {"pages": {"gt": 2}}}})
    app.admin("PUT logs-app-eu", {"settings": {"number_of_replicas": 0}})
    app.admin("PUT _index_template/old-knn", _OLD_KNN)
    log = slow_logs.record(books, tmp_path / "opensearch-2.19.1.gz")
    with operating(books, fast_home, monkeypatch):
        running = shop.begin(fast_home, tmp_path, TARGET, "--queries", str(log), "--json", "--listen", "90s")
        running.says("capturing")
        reserve_logs_for_data_streams(rack)
        assert running.wait(UPGRADE_S) == 3
    found = json.loads((tmp_path / "output").read_text())
    assert breaking(found) == [("fails", [], ["index template old-knn"])]
    assert [found["tallies"]["file"][key] for key in ("compared", "warned", "not_compared")] == [4, 0, 1]
    assert sources(found).keys() == {"journal", "logs-app-eu"}
    assert "alias definitions of long" in found["notes"][0]


def test_slow_logs_of_elasticsearch_and_a_read_only_index_from_7_on_9(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = open_small_books(rack, "elasticsearch", 1, role_of(EngineKind.ELASTICSEARCH, upgrades=True, samples=True))
    slow_logs.truncate_text_log(books)
    slow_logs.create_journal(books)
    books.call("PUT", "/journal/_alias/long", {"filter": {"range": {"pages": {"gt": 2}}}}).raise_for_status()
    with operating(books, fast_home, monkeypatch) as operator:
        log = slow_logs.record(books, tmp_path / "elasticsearch-7.17.29.gz")
        found = shop.compare(fast_home, tmp_path, "8.19.0", "--queries", str(log), *GATE)
        assert (breaking(found), found["tallies"]["objects"]["compared"]) == ([], 1)
        assert [one.partition(" in ")[0] for one in found["notes"]] == ["Line 4 matched no document"]
        assert [found["tallies"]["file"][key] for key in ("compared", "warned", "not_compared")] == [4, 0, 1]
        assert found["gate"]["failures"] == ["1 request could not be compared"]

        operator.run("upgrade", "books", "--to", "8.19.0", "--downtime", "--no-rehearse", "--watch")
        operator.run("task", "finalize", "books")
        log = slow_logs.record(books, tmp_path / "elasticsearch-8.19.0.gz")
        shop.take_snapshot(books)
        assert "not compared, because" in operator.run("compare", "books", "--to", "9.2.4", code=3)
        books.call("PUT", "/journal/_block/write").raise_for_status()
        found = shop.compare(fast_home, tmp_path, "9.2.4", "--queries", str(log))
    assert (breaking(found), sources(found), found["tallies"]["file"]["compared"]) == ([], {"journal": "nightly"}, 4)
