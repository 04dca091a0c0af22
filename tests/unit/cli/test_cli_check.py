"""Tests for the output of `shardlift check` on an 80-column terminal."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from shardlift.cli.display.check import check_sheet
from shardlift.model import EngineKind, Version
from shardlift.planning.rules.lists import BATCH_RULES, PLAN_RULES
from shardlift.summary.costs import support
from tests.support.clusters.rest_cluster import Member, RestCluster, serving
from tests.support.clusters.samples import IMAGE, make_cluster

Command = Callable[..., tuple[int, str, str]]
THREE = tuple(Member(f"data-{at}", zone=f"z{at}") for at in range(3))
ONE, TWO = "books-ess-esn-1-1", "books-ess-esn-2-1"


@pytest.fixture
def narrow(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "TERM": "dumb", "COLUMNS": "80"}.items():
        monkeypatch.setenv(name, value)


def by_url(shardlift: Command, cluster: RestCluster, *options: str) -> tuple[int, str]:
    with serving(cluster) as url:
        return shardlift("check", url, *options)[:2]


@pytest.mark.usefixtures("narrow")
def test_a_check_by_url_takes_the_newest_release_and_says_so(shardlift: Command, snapshot) -> None:
    assert by_url(shardlift, RestCluster(THREE)) == (0, snapshot)


@pytest.mark.usefixtures("narrow")
def test_a_single_node_is_shown_the_plan_with_downtime(shardlift: Command, snapshot) -> None:
    simulated = ("--image", "opensearch:2.19.4", "--driver", "sim", "--nodes", "1", "--replicas", "0")
    assert shardlift("cluster", "create", "shop", *simulated)[0] == 0
    assert shardlift("check", "shop", "--to", "3.4")[:2] == (3, snapshot)
    code, found, _ = shardlift("check", "shop", "--to", "3.4", "--json")
    assert (code, found["ok"], found["plan"]) == (3, False, None)
    assert [node["name"] for node in found["downtime_forecast"]["nodes"]] == ["shop-ess-esn-1-1"]


def test_without_a_target_a_cluster_finishes_its_upgrade_or_is_up_to_date(shardlift: Command) -> None:
    half = RestCluster((replace(THREE[0], version="3.4.0"), *THREE[1:]))
    assert by_url(shardlift, half)[1].startswith("◆ books can be upgraded to OpenSearch 3.4.0 after you fix")
    code, out = by_url(shardlift, RestCluster([replace(one, version="3.99.0") for one in THREE]))
    assert (code, out.splitlines()[0], len(out.splitlines())) == (0, "✓ books is up to date with OpenSearch 3.99.0.", 2)
    assert shardlift("cluster", "create", "fresh", "--image", "opensearch:latest", "--driver", "sim")[0] == 0
    code, out, _ = shardlift("check", "fresh")
    assert (code, out.startswith("✓ fresh is up to date with OpenSearch "), "Start it" in out) == (0, True, False)
    code, out, _ = shardlift("check", "fresh", "--to", "latest")
    assert (code, out.splitlines()[2:]) == (3, ["The exit code is 3, because there is nothing to upgrade."])


@pytest.mark.usefixtures("narrow")
def test_a_hundred_nodes_need_three_lines(shardlift: Command, snapshot) -> None:
    members = [Member(f"data-{at}", zone=f"z{at % 3}") for at in range(100)]
    out = by_url(shardlift, RestCluster(members, indices=100), "--strategy", "drain")[1]
    assert out.partition("Plan: ")[2].partition("\n\n")[0] == snapshot


@pytest.mark.usefixtures("narrow")
def test_a_refused_upgrade_looks_like_its_check(books: Command, snapshot) -> None:
    verdict = "✗ books cannot be upgraded to OpenSearch 3.4.0 yet. Fix 1 issue first.\n"
    code, out, _ = books("check", "books", "--to", "3.4", "--backup-check")
    refusal = out.partition("\nPlan: ")[0].removeprefix(f"{verdict}  Nothing was started.\n\n")
    assert (code, refusal) == (3, snapshot)
    code, out, err = books("upgrade", "books", "--to", "3.4", "--backup-check")
    assert (code, out, err.endswith(f"{verdict}\n{refusal}")) == (3, "", True), err


def test_a_blocked_plan_names_its_canary(books: Command) -> None:
    code, out, _ = books("check", "books", "--backup-check", "--canary")
    assert (code, f"  1  {TWO}  canary; " in out) == (3, True)


def test_the_printed_command_begins_what_was_checked(books: Command) -> None:
    out = books("check", "books", "--canary", "--strategy", "in_place")[1]
    assert f"  1  {TWO}  canary; 10 copies (" in out
    assert "From the canary; rebalancing moves more afterwards" in out
    _, *words, watch = shlex.split(out.splitlines()[-1])
    task = books(*words, "--json")[1]
    assert (watch, task["strategy"], task["policy"]["canary"]) == ("--watch", "in_place", True)
    assert task["batches"][0] == [TWO]


def test_only_rules_that_had_something_to_judge_are_said_to_hold(books: Command) -> None:
    usual, more = (books("check", "books", *one, "--json")[1] for one in ((), ("--load-check", "--backup-check")))
    assert set(more["rules_held"]) - set(usual["rules_held"]) == {"load_low"}, "the other one has a finding"
    assert {"target_starts", "hosts_ready"}.isdisjoint(usual["rules_held"]), "no host was asked"
    assert {"master_quorum", "tier_order"} < set(usual["rules_held"]) < {r.id for r in PLAN_RULES + BATCH_RULES}
    assert f"\n{len(usual['rules_held'])} checks passed. Nothing was changed.\n" in books("check", "books")[1]


def test_an_upgrade_without_a_target_lists_the_possible_ones(books: Command) -> None:
    code, _, err = books("upgrade", "books")
    assert (code, "--to is missing. books can be upgraded directly to OpenSearch 3.8.0, " in err) == (2, True)
    assert "2.19.6" in err
    assert books("upgrade", "nobody")[0] == 2


def test_work_on_nodes_says_which_nodes_and_zones(books: Command) -> None:
    moved = books("migrate", "books", "--from", "zone-a", "--to", "b", "--check")[1]
    assert moved.startswith("✓ books can move 3 nodes from zone-a to zone b now.\n")
    assert moved.count("rejoins in zone b") == 3
    restarted = books("restart", "books", "--node", ONE, "--check")[1]
    assert (restarted.splitlines()[0], "undo" in restarted) == ("✓ books can restart 1 node now.", False)
    report = books("replace", "books", ONE, "--no-migrate-data", "--check", "--json")[1]
    assert report["summary"]["sentence"] == f"books can replace {ONE}, but the node is still running"
    facts = {one["label"]: one["answer"] for one in report["summary"]["facts"]}
    assert facts["Data to move"] == f"{report['forecast']['size_bytes'] / 2**20:.1f} MiB", "each copy counts once"


def test_a_repair_names_the_cause_that_remains_and_the_nodes_that_follow(books: Command) -> None:
    assert books("fault", "add", "books", "no-start", "--node", "2")[0] == 0
    task = books("upgrade", "books", "--to", "3.4", "--watch", "--json")[1]
    books("task", "abort", task["task_id"], "--watch")
    code, out, _ = books("check", "books", "--to", "3.4")
    verdict, detail = out.splitlines()[:2]
    assert (code, verdict.partition(" '")[0]) == (
        0,
        f"◆ books can be upgraded to OpenSearch 3.4.0, but {TWO} is down: Unrecognized VM option",
    )
    assert detail.startswith("  Fix that cause first. Shardlift then repairs it, followed by 2 other nodes.")
    assert ("try again" in out, "No blocking issues" in out, "Then start the upgrade:" in out) == (False, False, True)


def test_a_path_that_can_go_has_no_finding_of_the_single_upgrade(shardlift: Command, tmp_path) -> None:
    assert shardlift("cluster", "create", "mail", "--image", "elasticsearch:7.17", "--driver", "sim")[0] == 0
    page = tmp_path / "report.html"
    code, out, _ = shardlift("check", "mail", "--to", "9.5.3", "--report", str(page))
    assert (code, out.splitlines()[0]) == (3, "✓ mail can be upgraded to Elasticsearch 9.5.3 in 2 hops now.")
    assert "The exit code is 3, because the target requires more than one upgrade." in out
    assert "       shardlift reindex mail --for elasticsearch:9.5.3" in out.splitlines()
    for shown in (out, page.read_text()):
        assert ("✗" in shown, "version_hop_allowed" in shown) == (False, False)
        assert "Since 15 Jan 2026. The vendor no longer supports Elasticsearch 7.17" in shown


@pytest.mark.parametrize(
    ("release", "today", "words"),
    [
        ("opensearch:2.19.4", "2026-12-27", None),
        ("elasticsearch:9.2.0", "2026-12-27", None),
        ("opensearch:1.3.20", "2026-12-27", "Since 6 May 2025: The vendor no longer supports OpenSearch 1.3"),
        (
            "elasticsearch:8.19.4",
            "2026-12-27",
            "15 Jul 2027: The vendor then stops supporting Elasticsearch 8.19; fixes end on 15 Jan 2027",
        ),
        (
            "elasticsearch:8.11.0",
            "2027-07-16",
            (
                "Since 15 Jul 2027 at the latest: The vendor no longer supports Elasticsearch 8.19. "
                "Fixes for 8.11 ended earlier"
            ),
        ),
    ],
)
def test_the_end_of_life_is_only_told_where_a_day_is_published(release: str, today: str, words: str | None) -> None:
    engine, version = release.split(":")
    cluster = replace(make_cluster("p1", IMAGE, "logs"), engine=EngineKind(engine), version=Version.parse(version))
    facts = support(cluster, datetime.fromisoformat(today).replace(tzinfo=UTC))
    assert [f"{one.answer}: {one.why}" for one in facts] == ([words] if words else [])


def test_the_answer_of_an_older_server_is_shown_too(books: Command, capsys) -> None:
    report = books("check", "books", "--to", "3.4", "--json")[1]
    newer = ("summary", "rules_held", "elected_master")
    check_sheet({name: value for name, value in report.items() if name not in newer}, "books").print()
    assert capsys.readouterr().out.startswith("✓ All checks passed.\n\nPlan: 3 nodes, one at a time\n")


def test_a_check_by_url_applies_the_load_check_and_the_path(shardlift: Command) -> None:
    with serving(RestCluster(THREE, cpu_percent=99)) as url:
        check = ("check", url, "--to", "3.4.0", "--json")
        assert (shardlift(*check)[0], shardlift(*check, "--via", "9.9.9")[0]) == (0, 3)
        code, found, _ = shardlift(*check, "--load-check")
        assert (code, {one["rule"] for one in found["findings"] if one["severity"] == "block"}) == (3, {"load_low"})
        code, found, _ = shardlift(*check, "--via", "3.3.2")
        assert (code, [hop["to"] for hop in found["route"]["hops"]]) == (0, ["opensearch:3.3.2", "opensearch:3.4.0"])
