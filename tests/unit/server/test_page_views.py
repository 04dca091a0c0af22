"""Tests for web UI text and charts in states that are slow to reproduce in a browser test."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import timedelta
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from shardlift.model import (
    ClusterSettings,
    ClusterStatus,
    Finding,
    Gates,
    Leaving,
    Policy,
    Severity,
    StepStatus,
    SubStep,
    TaskStatus,
    Wait,
    WaitKind,
)
from shardlift.model.finding import FindingTag
from shardlift.model.time_series import Point, Served, TimeSeries
from shardlift.server.web.live import patch
from shardlift.server.web.render import shown
from shardlift.server.web.views.choices import choices
from shardlift.server.web.views.cluster import compared, node_rows, with_cause
from shardlift.server.web.views.markup import rich
from shardlift.server.web.views.nodes import own_numbers, picture
from shardlift.server.web.views.overview import overview
from shardlift.server.web.views.plots import Axis
from shardlift.summary import wording
from shardlift.summary.data import AuditRecord, State
from shardlift.summary.facts import must_act, users
from shardlift.summary.live import live
from shardlift.summary.of_check import verdict
from shardlift.summary.of_cluster import idle_summary, trouble_summary
from shardlift.summary.of_task import task_summary
from shardlift.summary.pace import usual_s
from shardlift.summary.standing import Standing
from shardlift.summary.standings import Survey
from shardlift.text.remedy import Remedy
from shardlift.watching.canary import Comparison, since_start
from shardlift.watching.monitor import Reading
from tests.support.clusters.observations import member
from tests.support.clusters.samples import IMAGE, START
from tests.support.clusters.summaries import CLUSTER, GREEN, ONE, STEPS, THREE, TWO, plain, standing, summary, with_row


def test_the_end_is_one_time_and_not_a_range() -> None:
    assert (
        plain(summary(standing(2 * STEPS)).sentence)
        == "books: upgrading node 3 of 3, about 14 minutes remaining (03:03)"
    )


def test_the_pace_is_that_of_the_nodes_that_are_done() -> None:
    assert plain(summary(standing(2 * STEPS + 10)).facts[2].answer) == "13 min per node"


def test_the_pace_agrees_with_the_end_after_a_slow_canary() -> None:
    one = with_row(standing(2 * STEPS), SubStep.CLUSTER_REJOIN, end=START + timedelta(hours=2), evidence={})
    nodes = tuple((replace(node, canary=node.name == ONE),) for node in one.task.plan.nodes)
    waiting = [replace(row, status=StepStatus.WAITING, begin=None) for row in one.task.steps[2 * STEPS :]]
    task = replace(one.task, steps=(*one.task.steps[: 2 * STEPS], *waiting), approved=True)
    one = replace(one, task=replace(task, plan=replace(task.plan, batches=nodes)))
    assert usual_s(one.task, one.done, one.now) == one.eta.batches_s[-1] == STEPS * 60


def test_the_cause_stays_on_the_card_of_the_cluster_after_the_end() -> None:
    one = standing(10, there=(TWO, THREE), status=TaskStatus.FAILED, ended_at=START, aborting=True)
    one = with_row(one, 10, status=StepStatus.FAILED, end=START, evidence={"cause": "no heap", "log": ["a: no heap"]})
    found = trouble_summary(one, may_act=True)
    assert (found.sentence, found.log) == (f"books: {ONE} is down. No heap", ("a: no heap",))
    assert found.steps[0].title == f"Fix the cause on {ONE}"
    assert "and then upgrades 2 more nodes" in found.steps[1].text
    assert idle_summary(replace(one, seen=standing().seen)).detail == f"Its last upgrade failed at {ONE}: No heap."


def test_a_long_cause_is_cut_between_words_and_says_so() -> None:
    assert wording.sentence(wording.cut("es-3 did not start " * 9)).endswith("start es-3 [...].")


def test_the_first_node_has_an_end_by_its_bytes() -> None:
    one = standing(0)
    nodes = tuple((replace(node, leaving=Leaving(9, 2**40)),) for node in one.task.plan.nodes)
    one = replace(one, task=replace(one.task, plan=replace(one.task.plan, batches=nodes)))
    one = with_row(one, 0, progress={"bytes_left": 2**40, "recovery_limit_bytes_per_s": 100 * 2**20})
    assert plain(summary(one).sentence) == "books: upgrading node 1 of 3. Relocating its data will take about 9 hours"
    later = replace(with_row(one, 0, progress={"bytes_left": 2**39}), now=START + timedelta(hours=1))
    assert "512.0 GiB of 1.0 TiB" in plain(summary(later).detail)
    assert "will take about 5 hours" in plain(summary(later).sentence)


def test_everybody_sees_that_somebody_has_asked_for_a_pause() -> None:
    found = task_summary(
        standing(STEPS + 3, paused=True), [AuditRecord(START, "ann", "pause", accepted=True)], may_act=False
    )
    assert plain(found.sentence) == f"books will pause after {TWO}, as requested by ann"


def test_limits_need_nobody() -> None:
    waits = Wait(WaitKind.GATES, "its gates", {"task_id": "t", "findings": [{"subject": TWO, "evidence": "90 ms"}]})
    one = standing(STEPS, between_nodes=waits, policy=Policy(gates=Gates(search_latency_ms=50)))
    found = summary(one)
    assert (found.facts[0].answer, found.actions, one.state) == ("No", (), State.WAITING)
    assert f"{TWO}: 90 ms" in plain(found.detail)
    assert [choice.sure != "" for choice in choices(one) if choice.key == "remove_gates"] == [True]


def test_a_command_for_a_host_stands_once_and_whole() -> None:
    line = "sudo bash -ec 'DISABLE_INSTALL_DEMO_CONFIG=true apt-get install opensearch=3.4.0'"
    asked = Wait(WaitKind.HOST, f"you: on {ONE}, run `{line}`", {"task_id": "t", "node": ONE, "todo": f"run `{line}`"})
    one = with_row(standing(6, policy=Policy(by_hand=True)), 6, progress=asked.as_progress())
    found = summary(one)
    assert (plain(found.sentence), found.commands) == (f"books is waiting for you: run this command on {ONE}", (line,))
    assert "apt-get" not in found.detail
    away = with_row(standing(10, policy=Policy(by_hand=True)), 10, progress=asked.as_progress())
    assert plain(summary(away).sentence) == f"books is waiting for {ONE} to rejoin"
    again = summary(with_row(away, 10, progress=asked.as_progress() | {"came_back_as": "opensearch:2.19.4"}))
    assert again.detail == "It rejoined with its old version: run the command below."


def test_a_canary_is_in_no_hurry_unless_replicas_are_missing() -> None:
    one = standing(SubStep.CLUSTER_REJOIN)
    nodes = tuple((replace(node, canary=node.name == ONE),) for node in one.task.plan.nodes)
    one = replace(one, task=replace(one.task, plan=replace(one.task.plan, batches=nodes)))

    def waits(*, can_return: bool = True, **evidence: str):
        evidence = {"task_id": "t", "copies_held": 0, "can_return": can_return, **evidence}
        asked = Wait(WaitKind.APPROVAL, "approval", evidence)
        return summary(with_row(one, SubStep.CLUSTER_REJOIN, progress=asked.as_progress()))

    assert plain(waits().facts[0].why) == "Approve or reject the canary"
    assert plain(waits(can_return=False).facts[0].why) == "Approve the canary"
    found = waits(missing_replicas="2 replicas are unassigned")
    assert plain(found.facts[0].why) == "Approve or reject the canary soon, because replicas are missing"
    assert "2 replicas are unassigned" in found.detail


def test_a_node_is_down_only_if_nothing_explains_it() -> None:
    assert standing(8, there=(TWO, THREE)).down == (), "the task has stopped it"
    assert standing(8, there=(TWO,)).down == (THREE,)
    assert plain(must_act(standing(8, there=(TWO,)), may_act=True).why) == "books-ess-esn-3-1 is down"
    done = standing(STEPS, there=(TWO, THREE))
    assert done.down == (ONE,)
    assert replace(done, seen=replace(done.seen, at=START + timedelta(minutes=9))).down == (), "that reading is old"
    ended = standing(3 * STEPS, there=(ONE, TWO), status=TaskStatus.SUCCESS, ended_at=START + timedelta(minutes=39))
    assert (summary(ended).state, summary(ended).facts[2].answer) == (State.TROUBLE, "Yes")


def test_users_are_compared_with_the_level_that_the_task_has_stored() -> None:
    def said(load: Served) -> str:
        one = standing(3)
        found = users(replace(one, seen=replace(one.seen, load=load), series=TimeSeries(before=Served(10, 120))))
        return plain(f"{found.answer}: {found.why}")

    assert said(Served(10, 600)) == "Possibly: Searches take 60 ms instead of 12 ms"
    assert said(Served(10, 150)) == "No: Searches take 15 ms, compared with 12 ms before"
    assert said(Served(10, 120, refused=7)) == "Possibly: Nodes recently rejected 7 requests"
    silent = replace(standing(3), seen=Reading(START, problem="timeout", since=START))
    assert (users(silent).answer, silent.state) == ("Unknown", State.TROUBLE)


def test_a_curve_has_a_gap_where_nobody_has_looked() -> None:
    series = TimeSeries()
    for at, load in enumerate((Served(1, 5), Served(1, 9), None, Served(1, 30), Served(1, 7))):
        series = series.with_point(Point(START + timedelta(seconds=15 * at), load, 0))
    one = replace(standing(2), series=series)
    (curve,) = picture(one, one.task).curves
    assert (curve.name, curve.path.count("M"), curve.level, curve.now) == ("Searches", 2, "", "")
    assert plain(curve.peak[2]) == "30 ms"


def test_no_refusal_is_only_claimed_for_a_whole_series() -> None:
    def headline(*loads: Served | None) -> str:
        points = tuple(Point(START + timedelta(seconds=15 * at), load, 0) for at, load in enumerate(loads))
        one = standing(3 * STEPS, status=TaskStatus.SUCCESS, ended_at=START + timedelta(minutes=39))
        return plain(summary(replace(one, series=TimeSeries(points=points))).sentence).removeprefix(
            "books was upgraded to OpenSearch 3.4.0"
        )

    assert headline(Served(5, 5), Served(5, 5)) == ". No requests were rejected"
    assert headline(Served(5, 5), None) == headline(Served(), Served()) == headline() == ""
    assert headline(None, Served(refused=2)) == ". Nodes rejected 2 requests"


def test_the_log_of_a_failure_is_only_drawn() -> None:
    evidence = {"error": "it ended: ERROR <b>", "log": ["first", "\tERROR <b>\x1b"]}
    one = standing(10, status=TaskStatus.FAILED, ended_at=START)
    one = with_row(one, 10, status=StepStatus.FAILED, end=START, evidence=evidence)
    page = shown(
        "node.html",
        standing=one,
        task=one.task,
        name=ONE,
        log=(),
        marked=lambda log: with_cause(summary(one).log, "ERROR"),
    ).main
    assert "    ERROR &lt;b&gt;\\x1b</span>" in page


def test_a_verdict_counts_in_words_and_shows_what_stops_a_node() -> None:
    by_hand = replace(CLUSTER, driver="adopted")
    jvm = Finding("jvm_options_fit", Severity.WARN, ONE, "an old file", "", "edit", FindingTag.NODE_WOULD_NOT_START)
    assert "after you fix 1 host issue" in verdict(by_hand, "go", [jvm], ()).sentence
    assert verdict(CLUSTER, "go", [jvm], ()).state is State.OK, "there, Shardlift adapts the file"
    request = 'PUT _cluster/settings {"persistent": {"cluster.routing.allocation.enable": null}}'
    off = Finding(
        "allocation_enabled",
        Severity.BLOCK,
        "books",
        "off",
        "seen",
        Remedy(request, [request]),
        FindingTag.ALLOCATION_CAN_BE_ENABLED,
    )
    found = verdict(by_hand, "go", [off], ())
    assert found.sentence == "books cannot go yet. Fix 1 issue first"
    assert (found.steps[0].command, found.steps[0].actions[0].label) == (request, "Send this request")


def test_only_pages_of_the_vendors_become_links() -> None:
    said = rich("see https://docs.opensearch.org/latest/breaking-changes/. Or https://elastic.co.example.com/x")
    assert re.findall(r'href="([^"]+)"', said) == ["https://docs.opensearch.org/latest/breaking-changes/"]
    assert "href" not in rich("https://github.com/elastic/../someone/else")


def test_nodes_show_all_their_copies_and_the_lines_of_their_disks() -> None:
    watermark = "cluster.routing.allocation.disk.watermark."
    settings = ClusterSettings({f"{watermark}low": "0.8", f"{watermark}high": "10gb"})
    full = replace(member(ONE), disk_total_bytes=100 * 2**30, disk_available_bytes=22 * 2**30)
    one = replace(standing(), seen=Reading(START, GREEN, (full, member(TWO))))
    down, first, _ = node_rows(one, Survey({ONE: 60}, settings, None), ONE)
    assert (first.elected, down.elected) == (True, False)
    assert (down.absent, first.copies, first.marks, first.is_full) == ("down", 60, (80, 90), True)
    assert plain(wording.part_of(11735662590, 104857600000)) == "10.9 of 97.7 GiB"


def test_a_square_has_the_number_in_the_name_of_its_node() -> None:
    names = {"es7-032.dc1": "32", "es7-100.dc1": "100", "a-esn-7-1": "7", "a-esn-12-1": "12", "alone-1": "", "b": ""}
    assert own_numbers(names) == names


def test_the_first_node_stands_beside_old_ones() -> None:
    found = Comparison("books", {ONE: 90.0, TWO: 4.0}, {ONE: ("[WARN ] a", "[INFO ] b"), TWO: ("[INFO ] c",)})
    odd = {what: plain(own) for what, own, _, look in compared(standing(11), ONE, found) if look}
    assert odd == {"Test search latency": "90 ms", "Warnings in its log": "1"}


def test_only_the_present_process_counts_in_a_log() -> None:
    old = "[2026-01-05T02:23:10,100][ERROR][o.o.b.Bootstrap] stopping"
    start = "[2026-01-05T02:23:40,100][INFO ][o.o.n.Node] [h2] version[3.4.0], pid[7], build[deb]"
    new = "[2026-01-05T02:23:41,100][WARN ][o.o.s.Security] no audit log"
    assert since_start([old, start, new, "\tat a.b(C.java)", "WARNING: from the journal"]) == (start, new)


def test_of_200_clusters_the_dead_one_is_first_and_the_rest_is_grouped() -> None:
    def named(name: str, **changes) -> Standing:
        return replace(standing(), cluster=replace(CLUSTER, name=name, id=name), **changes)

    others = [named(f"c-{at:03}", newer=IMAGE if at % 2 else None) for at in range(198)]
    dead = named("shop", seen=Reading(START, problem="refused", since=START))
    half = replace(named("half"), cluster=replace(CLUSTER, name="half", status=ClusterStatus.CREATING), newer=IMAGE)
    found = overview([*others, half, dead], {}, may_act=True)
    assert (found.headline, found.state) == ("1 of 200 clusters has a problem, and 1 is waiting for you", State.TROUBLE)
    assert [(row.standing.cluster.name, row.act) for row in found.rows] == [("shop", "Details"), ("half", "Open")]
    assert [(len(group.members), group.newer) for group in found.groups] == [(99, IMAGE), (99, None)]
    assert len(overview([*others, half, dead], {"filter": "failed"}, may_act=True).rows) == 1


@given(st.lists(st.sampled_from("abcd")), st.lists(st.sampled_from("abcde")))
def test_a_patch_leads_from_any_page_to_any_other(old: list[str], new: list[str]) -> None:
    made = [line for one in patch(old, new) for line in ([one] if isinstance(one, str) else old[one[0] : sum(one)])]
    assert made == new
    assert not any(isinstance(one, str) and one in old for one in patch(old, new))


def test_a_long_wait_does_not_squeeze_the_work_on_the_timeline() -> None:
    begin, day_s = START.timestamp(), 86_400
    work = [(begin, begin + 300), (begin + 2 * day_s, begin + 2 * day_s + 600)]
    axis = Axis.over(begin, work[-1][1], work=work)
    assert sum(axis.share(last) - axis.share(first) for first, last in work) > 0.75
    places = [float(tick.x.removesuffix("%")) for tick in axis.ticks]
    assert all(later - earlier > 8 for earlier, later in pairwise(places))
    assert Axis.over(begin, begin + 900, work=[(begin, begin + 300), (begin + 600, begin + 900)]).gaps == ()


def test_the_abort_dialog_does_not_count_a_failed_node_as_unchanged() -> None:
    one = with_row(standing(STEPS + SubStep.NODE_START), STEPS + SubStep.NODE_START, status=StepStatus.FAILED)
    seen = Reading(one.now, GREEN, (member(ONE, version="3.4.0"), member(THREE)))
    failed = replace(one, task=replace(one.task, status=TaskStatus.FAILED), seen=seen)
    assert "1 node runs 3.4.0, and 1 is unchanged" in choices(failed)[-1].text
    assert live(failed).health == f"green; {TWO} is down"


def test_a_later_node_is_shown_as_waiting() -> None:
    one = standing(SubStep.NODE_START)
    assert picture(one, one.task).lanes[-1].word == "waiting"
