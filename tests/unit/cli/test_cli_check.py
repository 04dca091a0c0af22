"""Tests for the output of `shardlift check` on an 80-column terminal."""

import re
import shlex
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from shardlift.model import EngineKind, Version
from shardlift.planning.rules.registry import BATCH_RULES, PLAN_RULES
from shardlift.summary.estimates import describe_end_of_life
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.clusters.samples import IMAGE, make_cluster

Command = Callable[..., tuple[int, str, str]]
THREE = tuple(RestNode(f"data-{at}", zone=f"z{at}") for at in range(3))
ONE, TWO = "books-ess-esn-1-1", "books-ess-esn-2-1"


@pytest.fixture
def narrow(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "TERM": "dumb", "COLUMNS": "80"}.items():
        monkeypatch.setenv(name, value)


def run_check_by_url(shardlift: Command, cluster: RestCluster, *options: str) -> tuple[int, str]:
    with serve_cluster(cluster) as url:
        return shardlift("check", url, *options)[:2]


@pytest.mark.usefixtures("narrow")
def test_check_by_url_defaults_to_newest_release(shardlift: Command, snapshot) -> None:
    assert run_check_by_url(shardlift, RestCluster(THREE)) == (0, snapshot)


@pytest.mark.slow
@pytest.mark.usefixtures("narrow")
def test_single_node_check_shows_plan_with_downtime(shardlift: Command, snapshot) -> None:
    simulated = ("--image", "opensearch:2.19.4", "--driver", "sim", "--nodes", "1", "--replicas", "0")
    assert shardlift("cluster", "create", "shop", *simulated)[0] == 0
    assert shardlift("check", "shop", "--to", "3.4")[:2] == (3, snapshot)
    code, report, _ = shardlift("check", "shop", "--to", "3.4", "--json")
    assert (code, report["ok"], report["plan"]) == (3, False, None)
    assert [node["name"] for node in report["downtime_forecast"]["nodes"]] == ["shop-ess-esn-1-1"]


@pytest.mark.slow
def test_check_without_target_handles_mixed_and_up_to_date_clusters(shardlift: Command, wording) -> None:
    half = RestCluster((replace(THREE[0], version="3.4.0"), *THREE[1:]))
    assert run_check_by_url(shardlift, half)[1].splitlines()[0] == wording
    code, out = run_check_by_url(shardlift, RestCluster([replace(node, version="3.99.0") for node in THREE]))
    assert (code, out.splitlines()[0], len(out.splitlines())) == (0, wording, 2)
    assert shardlift("cluster", "create", "fresh", "--image", "opensearch:latest", "--driver", "sim")[0] == 0
    code, out, _ = shardlift("check", "fresh")
    assert (code, "shardlift upgrade" in out) == (0, False)
    assert re.sub(r"\d+\.\d+\.\d+", "<latest>", out.splitlines()[0]) == wording
    code, out, _ = shardlift("check", "fresh", "--to", "latest")
    assert (code, out.splitlines()[2:]) == (3, wording)


@pytest.mark.slow
@pytest.mark.usefixtures("narrow")
def test_plan_for_100_nodes_is_condensed_to_three_lines(shardlift: Command, snapshot) -> None:
    members = [RestNode(f"data-{at}", zone=f"z{at % 3}") for at in range(100)]
    out = run_check_by_url(shardlift, RestCluster(members, indices=100), "--strategy", "drain")[1]
    assert out.partition("Plan: ")[2].partition("\n\n")[0] == snapshot


@pytest.mark.usefixtures("narrow")
def test_refused_upgrade_prints_same_findings_as_check(books: Command, snapshot) -> None:
    code, out, _ = books("check", "books", "--to", "3.4", "--backup-check")
    header, finding, *_ = out.split("\n\n")
    verdict, refusal = header.splitlines()[0], f"{finding}\n"
    assert (code, refusal) == (3, snapshot)
    code, out, err = books("upgrade", "books", "--to", "3.4", "--backup-check")
    assert (code, out, err.endswith(f"{verdict}\n\n{refusal}")) == (3, "", True), err


def test_blocked_plan_shows_canary_node(books: Command) -> None:
    code, out, _ = books("check", "books", "--backup-check", "--canary")
    assert (code, f"  1  {TWO}  canary; " in out) == (3, True)


def test_suggested_upgrade_command_matches_check_options(books: Command, wording) -> None:
    out = books("check", "books", "--canary", "--strategy", "in_place")[1]
    assert next(line for line in out.splitlines() if line.startswith(f"  1  {TWO}  ")) == wording
    data_to_move = next(line for line in out.splitlines() if re.search(r"  [\d.]+ MiB", line))
    assert data_to_move == wording
    _, *args, watch = shlex.split(out.splitlines()[-1])
    task = books(*args, "--json")[1]
    assert (watch, task["strategy"], task["policy"]["canary"]) == ("--watch", "in_place", True)
    assert task["batches"][0] == [TWO]


def test_only_applicable_rules_are_reported_as_passed(books: Command, wording) -> None:
    usual, extended = (
        books("check", "books", *options, "--json")[1] for options in ((), ("--load-check", "--backup-check"))
    )
    assert set(extended["rules_held"]) - set(usual["rules_held"]) == {"load_low"}, "the other one has a finding"
    assert {"target_starts", "hosts_ready"}.isdisjoint(usual["rules_held"]), "no host was queried"
    assert {"master_quorum", "tier_order"} < set(usual["rules_held"]) < {r.id for r in PLAN_RULES + BATCH_RULES}
    passed = str(len(usual["rules_held"]))
    (line,) = (line for line in books("check", "books")[1].splitlines() if line.startswith(f"{passed} "))
    assert line.replace(passed, "<count>") == wording


def test_upgrade_without_target_lists_available_versions(books: Command) -> None:
    code, _, err = books("upgrade", "books")
    assert (code, "--to" in err, "OpenSearch 3.8.0, " in err) == (2, True, True)
    assert "2.19.6" in err
    assert books("upgrade", "nobody")[0] == 2


def test_node_operation_check_shows_affected_nodes_and_zones(books: Command, wording) -> None:
    moved = books("migrate", "books", "--from", "zone-a", "--to", "b", "--check")[1]
    assert moved.splitlines()[0] == wording
    assert [line for line in moved.splitlines() if re.match(r"  \d  ", line)] == wording
    restarted = books("restart", "books", "--node", ONE, "--check")[1]
    assert (restarted.splitlines()[0], "undo" in restarted) == (wording, False)
    report = books("replace", "books", ONE, "--no-migrate-data", "--check", "--json")[1]
    assert report["summary"]["sentence"] == wording
    answers = [fact["answer"] for fact in report["summary"]["facts"]]
    assert f"{report['forecast']['size_bytes'] / 2**20:.1f} MiB" in answers, "each copy counts once"


@pytest.mark.slow
def test_repair_check_shows_failure_cause_and_remaining_nodes(books: Command, wording) -> None:
    assert books("fault", "add", "books", "no-start", "--node", "2")[0] == 0
    task = books("upgrade", "books", "--to", "3.4", "--watch", "--json")[1]
    books("task", "abort", task["task_id"], "--watch")
    code, out, _ = books("check", "books", "--to", "3.4")
    verdict, detail = out.splitlines()[:2]
    assert (code, TWO in verdict, "Unrecognized VM option" in verdict) == (0, True, True)
    assert [verdict, detail] == wording
    assert out.splitlines()[-2:] == wording
    assert ("try again" in out, "No blocking issues" in out) == (False, False)


@pytest.mark.slow
def test_valid_upgrade_path_omits_direct_upgrade_findings(shardlift: Command, tmp_path, wording) -> None:
    assert shardlift("cluster", "create", "mail", "--image", "elasticsearch:7.17", "--driver", "sim")[0] == 0
    page = tmp_path / "report.html"
    code, out, _ = shardlift("check", "mail", "--to", "9.5.3", "--report", str(page))
    assert (code, out.splitlines()[0]) == (3, wording)
    exit_code_note = out.split("\n\n")[-2].splitlines()[-1]
    assert exit_code_note == wording
    assert "       shardlift reindex mail --for elasticsearch:9.5.3" in out.splitlines()
    for shown in (out, page.read_text()):
        assert ("✗" in shown, "version_hop_allowed" in shown) == (False, False)
        assert re.search(r"15 Jan 2026.*Elasticsearch 7\.17", shown)


@pytest.mark.parametrize(
    ("release", "today", "end"),
    [
        pytest.param("opensearch:2.19.4", "2026-12-27", None, id="unpublished-opensearch"),
        pytest.param("elasticsearch:9.2.0", "2026-12-27", None, id="unpublished-elasticsearch"),
        pytest.param("opensearch:1.3.20", "2026-12-27", "6 May 2025", id="past"),
        pytest.param("elasticsearch:8.19.4", "2026-12-27", "15 Jul 2027", id="future"),
        pytest.param("elasticsearch:8.11.0", "2027-07-16", "15 Jul 2027", id="older-minor"),
    ],
)
def test_end_of_life_is_shown_only_if_date_is_published(release: str, today: str, end: str | None, wording) -> None:
    engine, version = release.split(":")
    cluster = replace(make_cluster("p1", IMAGE, "logs"), engine=EngineKind(engine), version=Version.parse(version))
    facts = describe_end_of_life(cluster, datetime.fromisoformat(today).replace(tzinfo=UTC))
    if end is None:
        assert list(facts) == []
    else:
        (fact,) = facts
        assert end in fact.answer
        assert [fact.answer, fact.why] == wording


@pytest.mark.slow
def test_check_by_url_honors_load_check_and_via_options(shardlift: Command) -> None:
    with serve_cluster(RestCluster(THREE, cpu_percent=99)) as url:
        check = ("check", url, "--to", "3.4.0", "--json")
        assert (shardlift(*check)[0], shardlift(*check, "--via", "9.9.9")[0]) == (0, 3)
        code, report, _ = shardlift(*check, "--load-check")
        assert (code, {finding["rule"] for finding in report["findings"] if finding["severity"] == "block"}) == (
            3,
            {"load_low"},
        )
        code, report, _ = shardlift(*check, "--via", "3.3.2")
        assert (code, [hop["to"] for hop in report["route"]["hops"]]) == (0, ["opensearch:3.3.2", "opensearch:3.4.0"])
