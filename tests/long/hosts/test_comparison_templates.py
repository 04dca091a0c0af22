"""Tests that a comparison reports a template that creates a different index, and passes after the printed remedy.

tests/long/engines/test_template_comparison.py confirms the finding on an upgraded node.
"""

from pathlib import Path

import pytest

from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from tests.support.real_hosts import shop
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials
from tests.support.template_comparison import METERS, SECRET, STREAM, make_meter_template


def test_lost_dynamic_template_fails_gate_until_templates_are_merged(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = open_small_cluster(rack, "opensearch", 1, build_role(EngineKind.OPENSEARCH, upgrades=True, samples=True))
    source = f"deb [trusted=yes] file:/srv/share/{shop.build_template_bug_repository().name} ./"
    rack.run("h1", f"echo '{source}' | sudo tee /etc/apt/sources.list.d/template-bug.list")
    for name, template in METERS.items():
        books.request("PUT", f"/_template/{name}", template).raise_for_status()
    books.request("PUT", "/_index_template/events", STREAM).raise_for_status()
    books.request("PUT", "/meters-1/_doc/1?refresh=true", {"site_name": "A-1", "unit_name": "B-2"}).raise_for_status()
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)

    options = ("--fail-on", "objects,warnings", "--report", str(tmp_path / "report.html"))
    comparison = shop.run_comparison(fast_home, tmp_path, shop.TEMPLATE_BUG, *options)
    (finding,) = (difference for difference in comparison["differences"] if difference["objects"])
    assert (finding["breaks"], finding["objects"]) == (True, [f"legacy template {name}" for name in METERS])
    assert "dynamic_templates" in finding["new"]
    assert [comparison["tallies"]["objects"][key] for key in ("compared", "different", "not_compared")] == [3, 2, 0]
    assert not comparison["gate"]["passed"]
    files = [file for directory in (fast_home, tmp_path) for file in directory.rglob("*") if file.is_file()]
    assert [file for file in files if SECRET.encode() in file.read_bytes()] == []

    books.request("PUT", "/_template/meters", make_meter_template("site", "unit")).raise_for_status()
    books.request("DELETE", "/_template/meter-*").raise_for_status()
    comparison = shop.run_comparison(fast_home, tmp_path, shop.TEMPLATE_BUG, *options)
    assert (comparison["gate"]["passed"], comparison["tallies"]["objects"]["compared"]) == (True, 2)
