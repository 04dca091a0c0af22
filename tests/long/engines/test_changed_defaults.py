"""Tests that follow the advice about changed defaults on real nodes, and confirm what fails without it."""

import json
import socket
from collections.abc import Callable
from functools import reduce
from pathlib import Path
from typing import Any

import httpx
import pytest

from shardlift.planning.advice.changed_defaults import advise_keeping_defaults
from shardlift.releases.changed_defaults import ReviewedDefault, SettingPlace
from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import log_progress
from tests.support.engine.single_node import restart_node, run_node, upgrade_node
from tests.support.planning.default_settings import make_hop_input
from tests.support.recorded_defaults import list_reported_defaults
from tests.support.remedies.remedy_parser import extract_shell_commands, parse_remedy_options
from tests.support.removed_settings import parse_release

_HOPS = (
    ("elasticsearch:7.17.29", "elasticsearch:8.19.21"),
    ("opensearch:2.19.4", "opensearch:3.4.0"),
    ("elasticsearch:6.8.23", "elasticsearch:7.17.29"),
    ("opensearch:1.3.20", "opensearch:2.19.4"),
    ("elasticsearch:8.19.21", "elasticsearch:9.5.3"),
)
_AFTERWARDS = "Once all nodes run"


def can_search(node: httpx.Client, **body: object) -> bool:
    response = node.post("/books/_search?request_cache=false&allow_partial_search_results=false", json=body)
    return response.is_success


def can_index(node: httpx.Client, **document: object) -> bool:
    return node.put("/books/_doc/large", json=document).is_success


def can_open_many_scrolls(node: httpx.Client) -> bool:
    opened = all(node.get("/books/_search?scroll=10m&_source=false").is_success for _ in range(501))
    node.delete("/_search/scroll/_all")
    return opened


def returns_vectors(node: httpx.Client) -> bool:
    node.delete("/new-vectors")
    node.put("/new-vectors", json={"mappings": {"properties": {"at": {"type": "dense_vector", "dims": 2}}}})
    node.put("/new-vectors/_doc/1?refresh=true", json={"at": [1, 2]}).raise_for_status()
    return "at" in node.get("/new-vectors/_search").json()["hits"]["hits"][0]["_source"]


def nest_query(wrap: Callable[[object], object]) -> object:
    return reduce(lambda query, _: wrap(query), range(25), {"match_all": {}})


_HISTOGRAM = {"histogram": {"field": "year", "interval": 1, "extended_bounds": {"min": 0, "max": 70_000}}}
# Each function returns whether the node has the old behavior.
_PROBES: dict[str, Callable[[httpx.Client], bool]] = {
    "action.destructive_requires_name": lambda node: node.delete("/nightly-*").is_success,
    "indices.id_field_data.enabled": lambda node: can_search(node, sort=["_id"]),
    "search.max_buckets": lambda node: can_search(node, aggs={"years": _HISTOGRAM}),
    "search.max_open_scroll_context": can_open_many_scrolls,
    "index.highlight.max_analyzed_offset": lambda node: can_search(
        node, query={"match": {"text": "first"}}, highlight={"fields": {"text": {}}}
    ),
    "index.mapping.nested_objects.limit": lambda node: can_index(node, parts=[{}] * 10_001),
    "index.mapping.array_objects.limit": lambda node: can_index(node, notes=[{"page": 1}] * 50_001),
    "index.mapping.exclude_source_vectors": returns_vectors,
    "indices.query.bool.max_nested_depth": lambda node: can_search(
        node, query=nest_query(lambda query: {"bool": {"must": query}})
    ),
    "index.query.max_nested_depth": lambda node: can_search(
        node, query=nest_query(lambda query: {"nested": {"path": "parts", "query": query}})
    ),
    "search.query.max_query_string_length": lambda node: can_search(
        node, query={"query_string": {"query": f"text:first{' ' * 32_000}text:word"}}
    ),
}


def create_indices(node: httpx.Client, source: str) -> None:
    is_6 = source.startswith("elasticsearch:6")
    mappings = {"properties": {"parts": {"type": "nested"}, "year": {"type": "long"}, "text": {"type": "text"}}}
    settings = {"number_of_replicas": 0}
    books = {"settings": settings | {"number_of_shards": 1}, "mappings": {"_doc": mappings} if is_6 else mappings}
    node.put("/books", json=books).raise_for_status()
    node.put("/books/_doc/1?refresh=true", json={"year": 1, "text": "first " + "word " * 200_001}).raise_for_status()
    for name in ("films", ".plugin"):
        node.put(f"/{name}", json={"settings": settings}).raise_for_status()
    if source.startswith("opensearch"):  # the Elasticsearch archives lack data streams
        template = {"index_patterns": ["events"], "data_stream": {}, "template": {"settings": settings}}
        node.put("/_index_template/events", json=template).raise_for_status()
        node.put("/_data_stream/events").raise_for_status()


def check_by_url(home: Path, node: httpx.Client, target: str) -> list[dict[str, Any]]:
    """Return the rule's findings. The check fails, because a single node cannot do a rolling upgrade."""
    output = run_cli_command(home, "check", str(node.base_url), "--to", target, "--json", code=3)
    return [finding for finding in json.loads(output)["findings"] if finding["rule"] == "defaults_unchanged"]


def append_settings(home: Path, *lines: str) -> None:
    (file,) = home.glob("nodes/*/*/config/*search.yml")
    file.write_text(file.read_text() + "".join(f"{line}\n" for line in lines))


def follow_advice(home: Path, node: httpx.Client, advice: str) -> None:
    (option,) = parse_remedy_options(advice)
    for method, path, body in option.requests:
        response = node.request(method, path, json=body)
        assert response.is_success, response.text
    if " in your index templates" in advice:
        pairs = advice.partition(" in your index templates")[0].rpartition(" set ")[2].split(" and ")
        template = {"index_patterns": ["new-*"], "settings": dict(pair.split(" to ") for pair in pairs)}
        node.put(f"/_template/kept-{len(node.get('/_template').json())}", json=template).raise_for_status()
    append_settings(home, *extract_shell_commands(advice))
    if "restart the nodes" in advice:
        restart_node(home)


def run_probes(node: httpx.Client, entries: list[ReviewedDefault]) -> dict[str, bool]:
    node.get("/_cluster/health?wait_for_status=yellow&timeout=120s").raise_for_status()
    return {entry.setting: _PROBES[entry.setting](node) for entry in entries if entry.setting in _PROBES}


def assert_values_are_kept(node: httpx.Client, entries: list[ReviewedDefault]) -> None:
    node.put("/new-books").raise_for_status()
    cluster = node.get("/_cluster/settings?flat_settings=true&include_defaults=true").json()
    indices = node.get("/_all/_settings?flat_settings=true&expand_wildcards=all").json()
    assert "archived." not in json.dumps([cluster, indices])
    values = cluster["defaults"] | cluster["persistent"] | indices["new-books"]["settings"]
    for entry in entries:
        assert values[entry.setting] == entry.keep
        if entry.place is SettingPlace.INDEX:
            assert [name for name, index in indices.items() if entry.setting not in index["settings"]] == [".plugin"]


def restore_defaults(node: httpx.Client, entries: list[ReviewedDefault]) -> None:
    node.delete("/_template/kept-*")
    for entry in entries:
        if entry.place is SettingPlace.CLUSTER:
            node.put("/_cluster/settings", json={"persistent": {entry.setting: None}}).raise_for_status()
        elif entry.place is SettingPlace.INDEX:
            node.put("/books/_settings", json={entry.setting: None}).raise_for_status()


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(("source", "target"), _HOPS)
def test_printed_advice_keeps_old_behavior(source: str, target: str) -> None:
    hop = parse_release(source), parse_release(target)
    entries = [entry for entry in list_reported_defaults() if entry.keep and entry.find_change(*hop)]
    with run_node(source, target) as (home, node):
        create_indices(node, source)
        old_behavior = run_probes(node, entries)
        assert set(old_behavior.values()) == {True}, old_behavior
        node.delete("/new-vectors")
        (finding,) = check_by_url(home, node, target)
        log_progress(json.dumps(finding, indent=1))
        # One node does not meet these entries' conditions, but must accept their advice too.
        other = make_hop_input(source, target)
        conditional = advise_keeping_defaults(
            [entry for entry in entries if entry.only_if], other.observation, other.image
        ).remedy
        stages = [remedy.partition(_AFTERWARDS) for remedy in (finding["remedy"], conditional)]

        for before, _, _ in stages:
            follow_advice(home, node, before)
        for remaining in check_by_url(home, node, target):
            assert "PUT" not in remaining["remedy"].partition(_AFTERWARDS)[0]
        if source.startswith("elasticsearch:6"):  # otherwise, 7 waits for cluster bootstrapping after a full restart
            append_settings(home, "discovery.type: single-node")
        upgrade_node(home, target)
        for _, _, afterwards in stages:
            follow_advice(home, node, afterwards)

        assert run_probes(node, entries) == old_behavior
        assert_values_are_kept(node, entries)
        without_restart = [entry for entry in entries if entry.place is not SettingPlace.FILE]
        restore_defaults(node, without_restart)
        new_behavior = run_probes(node, without_restart)
        assert set(new_behavior.values()) == {False}, new_behavior


@pytest.mark.timeout(1200)
def test_printed_advice_keeps_remote_clusters_required() -> None:
    """No remote cluster is available. The one in the file must only time out, because 7.17 exits if it is refused."""
    target = "elasticsearch:8.19.21"

    def read_behavior() -> tuple[list[str], bool]:
        """Return the optional remote clusters, and whether a search succeeds without the persistent one."""
        optional = [name for name, remote in node.get("/_remote/info").json().items() if remote["skip_unavailable"]]
        return optional, node.get("/books,persistent:books/_search").is_success

    with (
        socket.socket() as refusing,
        socket.create_server(("127.0.0.1", 0)) as silent,
        run_node("elasticsearch:7.17.29", target) as (home, node),
    ):
        refusing.bind(("127.0.0.1", 0))
        refused, unanswered = (f"127.0.0.1:{port.getsockname()[1]}" for port in (refusing, silent))
        node.put("/books", json={"settings": {"number_of_replicas": 0}}).raise_for_status()
        append_settings(home, f"cluster.remote.file.seeds: {unanswered}", "cluster.remote.initial_connect_timeout: 1s")
        restart_node(home)
        seeds = {layer: {f"cluster.remote.{layer}.seeds": refused} for layer in ("persistent", "transient")}
        node.put("/_cluster/settings", json=seeds).raise_for_status()
        assert read_behavior() == ([], False)

        (finding,) = check_by_url(home, node, target)
        log_progress(finding["remedy"])
        follow_advice(home, node, finding["remedy"].partition(_AFTERWARDS)[0])
        transient = node.get("/_cluster/settings?flat_settings=true").json()["transient"]
        assert transient["cluster.remote.transient.skip_unavailable"] == "false"
        node.put("/_cluster/settings", json={"transient": dict.fromkeys(transient)}).raise_for_status()
        upgrade_node(home, target)
        assert read_behavior() == ([], False)

        default = {"cluster.remote.persistent.skip_unavailable": None}
        node.put("/_cluster/settings", json={"persistent": default}).raise_for_status()
        assert read_behavior() == (["persistent"], True)


def test_check_by_url_reports_each_hop_of_path() -> None:
    target = "elasticsearch:9.5.3"
    with run_node("elasticsearch:7.17.29", target) as (home, node):
        node.put("/books", json={"settings": {"number_of_replicas": 0}}).raise_for_status()
        output = run_cli_command(home, "check", str(node.base_url), "--to", target, code=3)
    log_progress(output)
    assert output.count("[defaults_unchanged]") == 2
    assert output.index("- action.destructive_requires_name") < output.index("- index.mapping.exclude_source_vectors")
