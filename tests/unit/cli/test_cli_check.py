"""The one view of a check, as a terminal of 80 columns shows it."""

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
BY_URL = """\
◆ books can go to OpenSearch 3.8.0, if you mind one thing on its hosts.
  Otherwise a node does not start. Nothing has started. 3.8.0 is the newest
  release that one upgrade reaches.

◆ OpenSearch 3.8.0 does not start if these nodes keep their      jvm_options_fit
  jvm.options: it lacks -javaagent:agent/opensearch-agent.jar,
  and has -Djava.security.manager, which Java 24 refuses
    data-0, data-1, data-2
    Seen: https://github.com/opensearch-project/OpenSearch/issues/18612
    Move your own lines, such as -Xms and -Xmx, to a file in jvm.options.d; when
    you install the new version, take its jvm.options. Over SSH, Shardlift
    changes the file for you

! If such a node ever loses its data folder, it forms a new       bootstrap_over
  cluster of its own
    data-0, data-1, data-2
    Seen: cluster.initial_cluster_manager_nodes is still set
    Remove the setting from each settings file; it is only for the first start
    of a new cluster

Plan: 3 nodes, one at a time
  1  data-1  keeps its data
  2  data-2  keeps its data
  3  data-0  keeps its data; hands over as master first

Time          3 to 12 minutes. A guess
Nodes up      At least 2 of 3. Clients must try another node if one is away
Data to move  Nothing. Each node keeps its data
Way back      Reject the canary, while it waits. An adopted cluster has one
After that    No snapshot. So there is no way back

48 other rules hold. Nothing was changed.
Breaking changes: https://docs.opensearch.org/latest/breaking-changes/
"""


@pytest.fixture
def narrow(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "TERM": "dumb", "COLUMNS": "80"}.items():
        monkeypatch.setenv(name, value)


def by_url(shardlift: Command, cluster: RestCluster, *options: str) -> tuple[int, str]:
    with serving(cluster) as url:
        return shardlift("check", url, *options)[:2]


@pytest.mark.usefixtures("narrow")
def test_a_check_by_url_takes_the_newest_release_and_says_so(shardlift: Command) -> None:
    assert by_url(shardlift, RestCluster(THREE)) == (0, BY_URL)


def test_without_a_target_a_cluster_finishes_its_upgrade_or_is_up_to_date(shardlift: Command) -> None:
    half = RestCluster((replace(THREE[0], version="3.4.0"), *THREE[1:]))
    assert by_url(shardlift, half)[1].startswith("◆ books can go to OpenSearch 3.4.0, if")
    code, out = by_url(shardlift, RestCluster([replace(one, version="3.99.0") for one in THREE]))
    assert (code, out.splitlines()[0], len(out.splitlines())) == (0, "✓ books is up to date with OpenSearch 3.99.0.", 2)
    assert shardlift("cluster", "create", "fresh", "--image", "opensearch:latest", "--driver", "sim")[0] == 0
    code, out, _ = shardlift("check", "fresh")
    assert (code, out.startswith("✓ fresh is up to date with OpenSearch "), "Start it" in out) == (0, True, False)
    code, out, _ = shardlift("check", "fresh", "--to", "latest")
    assert (code, out.splitlines()[2:]) == (3, ["The exit code is 3, because there is nothing to upgrade."])


@pytest.mark.usefixtures("narrow")
def test_a_hundred_nodes_need_three_lines(shardlift: Command) -> None:
    members = [Member(f"data-{at}", zone=f"z{at % 3}") for at in range(100)]
    out = by_url(shardlift, RestCluster(members, indices=100), "--strategy", "drain")[1]
    assert out.partition("Plan: ")[2].startswith(
        """\
100 nodes, one at a time, strategy drain
  1     data-1    2 copies (2.0 GiB) move to data-0 and data-10 first
  2-99  98 nodes  197 copies (197.0 GiB) move to other nodes first
  100   data-0    3 copies (3.0 GiB) move to data-99 first; hands over as master
                  first
  The fullest disk reaches 25 % of 3.9 TiB, on data-0.
  --json lists every node.
"""
    )


@pytest.mark.usefixtures("narrow")
def test_a_refused_upgrade_looks_like_its_check(books: Command) -> None:
    refusal = """\
✗ 5 indices are in no successful snapshot                      indices_backed_up
    index-1, index-2, index-3, index-4, index-5
    Seen: none is in one
    Run
      shardlift snapshot create books
    or leave out --backup-check (in the CSS API: indices_backup_check false)
"""
    verdict = "✗ books cannot go to OpenSearch 3.4.0 yet. Fix one thing first.\n"
    code, out, _ = books("check", "books", "--to", "3.4", "--backup-check")
    assert (code, out.partition("\nPlan: ")[0]) == (3, f"{verdict}  Nothing has started.\n\n{refusal}")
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
    assert {"master_quorum", "tier_order"} < set(usual["rules_held"]) < {r.__name__ for r in PLAN_RULES + BATCH_RULES}
    assert f"\n{len(usual['rules_held'])} rules hold. Nothing was changed.\n" in books("check", "books")[1]


def test_an_upgrade_without_a_target_lists_the_possible_ones(books: Command) -> None:
    code, _, err = books("upgrade", "books")
    assert (code, "--to is missing. One upgrade takes books to OpenSearch 3.8.0, " in err) == (2, True)
    assert "2.19.6" in err
    assert books("upgrade", "nobody")[0] == 2


def test_work_on_nodes_says_which_nodes_and_zones(books: Command) -> None:
    moved = books("migrate", "books", "--from", "zone-a", "--to", "b", "--check")[1]
    assert moved.startswith("✓ books can move 3 nodes from zone-a to zone b now.\n")
    assert moved.count("returns in zone b") == 3
    restarted = books("restart", "books", "--node", ONE, "--check")[1]
    assert (restarted.splitlines()[0], "undo" in restarted) == ("✓ books can restart 1 node now.", False)
    report = books("replace", "books", ONE, "--no-migrate-data", "--check", "--json")[1]
    assert report["summary"]["sentence"] == f"books can replace {ONE}, but it is not dead"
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
        f"◆ books can go to OpenSearch 3.4.0, but {TWO} is down: Unrecognized VM option",
    )
    assert detail.startswith("  Remove that cause first. Shardlift then repairs it, and 2 other nodes follow.")
    assert ("try again" in out, "nothing to fix" in out, "Then start it:" in out) == (False, False, True)


def test_a_path_that_can_go_has_no_finding_of_the_single_upgrade(shardlift: Command, tmp_path) -> None:
    assert shardlift("cluster", "create", "mail", "--image", "elasticsearch:7.17", "--driver", "sim")[0] == 0
    page = tmp_path / "report.html"
    code, out, _ = shardlift("check", "mail", "--to", "9.5.3", "--report", str(page))
    assert (code, out.splitlines()[0]) == (3, "✓ mail can go to Elasticsearch 9.5.3 in 2 hops now.")
    assert "The exit code is 3, because a single upgrade does not lead there." in out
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
    assert capsys.readouterr().out.startswith("✓ No rule forbids it.\n\nPlan: 3 nodes, one at a time\n")
