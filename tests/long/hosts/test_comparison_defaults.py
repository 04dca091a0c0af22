"""Tests that a comparison reports the defaults of its two real sandbox nodes."""

import json
from pathlib import Path

import pytest

from shardlift.comparison.defaults import diff_defaults
from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from tests.support.cli_process import run_cli_command
from tests.support.real_hosts import shop
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small_cluster import TARGETS, open_small_cluster
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials
from tests.support.recorded_defaults import load_recording
from tests.support.remedies.remedy_parser import parse_remedy_options

_RECORDED = {
    "elasticsearch": ("elasticsearch:7.17.29", "elasticsearch:8.19.21"),
    "opensearch": ("opensearch:2.19.6", "opensearch:3.4.0"),
}
_EXPLICIT = {
    "elasticsearch": {"indices.id_field_data.enabled": "true", "cluster.routing.allocation.allow_rebalance": "always"},
    "opensearch": {"search.concurrent_segment_search.mode": "none", "cluster.filecache.remote_data_ratio": "2"},
}
_FIRST = {"elasticsearch": "action.destructive_requires_name", "opensearch": "index.query.max_nested_depth"}


@pytest.mark.parametrize("engine", _RECORDED)
def test_comparison_lists_changed_defaults_and_passes_gate(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    books = open_small_cluster(rack, engine, 1, build_role(EngineKind(engine), upgrades=True, samples=True))
    template = {"index_patterns": ["*"], "settings": {"number_of_shards": 2, "number_of_replicas": 0}}
    books.request("PUT", "/_template/all", template).raise_for_status()
    books.request("PUT", "/books/_doc/1?refresh=true", {"year": 1}).raise_for_status()
    books.request("PUT", "/_cluster/settings", {"persistent": _EXPLICIT[engine]}).raise_for_status()
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)

    options = ("--fail-on", "application,warnings", "--report", str(tmp_path / "report.html"))
    comparison = shop.run_comparison(fast_home, tmp_path, TARGETS[engine], *options)

    changes = comparison["changed_defaults"]
    print(*changes, sep="\n")
    recorded = {change.setting for change in diff_defaults(*(load_recording()[name] for name in _RECORDED[engine]))}
    core = {change["setting"] for change in changes if not change["setting"].startswith("plugins.")}
    # The recorded nodes set their transport port, and the sandbox sets its discovery type.
    assert core - {"transport.port"} == recorded - {"discovery.type", *_EXPLICIT[engine]}
    assert (changes[0]["setting"], bool(changes[0]["effect"])) == (_FIRST[engine], True)
    assert comparison["gate"]["passed"]
    assert _FIRST[engine] in (tmp_path / "report.html").read_text()

    # The check's advice must also work with security enabled, which protects some indices from wildcards.
    report = json.loads(run_cli_command(fast_home, "check", "books", "--to", TARGETS[engine], "--json", code=3))
    (finding,) = (finding for finding in report["findings"] if finding["rule"] == "defaults_unchanged")
    (request,) = parse_remedy_options(finding["remedy"])[0].requests
    books.request(*request).raise_for_status()
