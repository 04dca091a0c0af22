"""Tests for the output of `status`, `task show` and the task control commands."""

from __future__ import annotations

import re
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from http import HTTPStatus

import pytest

from shardlift.cli.connection.session import Home
from shardlift.cli.display.status import print_cluster
from shardlift.cli.display.task import print_task
from shardlift.model import Gates, Leaving, Policy, SubStep, TaskKind, TaskStatus, Wait, WaitKind
from shardlift.planning.snapshots import LastSnapshots
from shardlift.server.native.schemas.summaries import SummaryDocument
from shardlift.server.native.status import NodeLineDocument
from shardlift.summary.brief import brief
from shardlift.summary.data import AuditRecord
from shardlift.summary.standing import Standing
from shardlift.summary.status import facts, node_lines
from shardlift.watching.monitor import Reading
from tests.support.clusters.observations import member
from tests.support.clusters.samples import IMAGE, START, document, make_task
from tests.support.clusters.summaries import CLUSTER, GREEN, ONE, STEPS, THREE, TWO, standing, summary, with_row

SIM = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "1MiB", "--speed", "5000")
TO = ("--to", "opensearch:3.4.0")
_STYLE = re.compile(r"\x1b\[[\d;]*m")


@pytest.fixture
def narrow(monkeypatch) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "80")


def status_of(one: Standing, elected: str) -> dict:
    return {
        "task_id": one.task.id,
        "ref": "books",
        "summary": SummaryDocument.model_validate(summary(one)).model_dump(),
        "facts": [asdict(fact) for fact in facts(one, [AuditRecord(START, "ops", "upgrade", True)], of_task=False)],
        "nodes": [NodeLineDocument.model_validate(line).model_dump() for line in node_lines(one, elected)],
    }


def planned(one: Standing, **changes) -> Standing:
    """Return a copy of the cluster state with the given changes applied to the first node's plan."""
    first, *others = one.task.plan.batches
    plan = replace(one.task.plan, batches=((replace(first[0], **changes),), *others))
    return replace(one, task=replace(one.task, plan=plan))


def loaded(name: str, heap: int, version: str = "2.19.4"):
    disk = {"disk_total_bytes": 100 * 2**30, "disk_available_bytes": 52 * 2**30}
    return replace(member(name, version=version), heap_used_percent=heap, **disk)


def test_a_cluster_that_waits_for_approval(narrow, capsys, snapshot) -> None:
    asked = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t", "copies_held": 0})
    one = planned(standing(SubStep.CLUSTER_REJOIN, policy=Policy(canary=True)), canary=True)
    one = with_row(one, SubStep.CLUSTER_REJOIN, progress=asked.as_progress())
    one = replace(one, seen=Reading(one.now, GREEN, (loaded(ONE, 9, "3.4.0"), loaded(TWO, 61), loaded(THREE, 58))))
    one = replace(one, snapshots=LastSnapshots(4, (), "books", one.now - timedelta(hours=5)))
    print_cluster(status_of(one, THREE), everything=False)
    assert _STYLE.sub("", capsys.readouterr().out) == snapshot


def test_of_100_nodes_those_that_differ_have_a_line(narrow, capsys, snapshot) -> None:
    nodes = tuple(replace(CLUSTER.nodes[0], id=f"n{at}", name=f"es-{at}", zone="abc"[at % 3]) for at in range(100))
    cluster, done = replace(CLUSTER, nodes=nodes), 40 * STEPS + SubStep.NODE_START
    seen = tuple(loaded(f"es-{at}", 30 + at // 2, "3.4.0" if at < 40 else "2.19.4") for at in range(100) if at != 40)
    now = START + timedelta(minutes=done)
    one = Standing(cluster, Reading(now, GREEN, seen), now, make_task(cluster, IMAGE, done=done), IMAGE)
    found = status_of(one, "es-99")
    print_cluster(found, everything=False)
    assert _STYLE.sub("", capsys.readouterr().out) == snapshot
    print_cluster(found, everything=True)
    assert _STYLE.sub("", capsys.readouterr().out).partition("  NODE")[2].count("  es-") == 100
    print_task(document(replace(one.task, bytes_moved=178_956_970_660)), found, verbose=False)
    shown = _STYLE.sub("", capsys.readouterr().out)
    assert "moved     166.7 GiB" in shown
    assert re.findall(r"^  \S (\S+)", shown, re.MULTILINE) == ["37", *(f"es-{at}" for at in range(37, 44)), "56"]


def test_all_clusters_begin_with_those_that_need_a_person(books, snapshot) -> None:
    for name in ("logs", "shop", *(f"dev-{at}" for at in range(5))):
        assert books("cluster", "create", name, *SIM, "--nodes", "2", "--replicas", "0")[0] == 0
    assert books("fault", "add", "logs", "disk-full", "--node", "1")[0] == 0
    assert books("restart", "books")[0] == books("task", "pause", "books")[0] == 0
    assert books("status") == (0, snapshot, "")
    assert books("status", "--all")[1].count("3.8.0 is available") == 6
    found = books("status", "--json")[1]
    assert [one["name"] for one in found["clusters"]][:3] == ["logs", "books", "dev-0"]
    assert (found["total"], len(found["clusters"]), found["others"]) == (8, 8, "")
    nodes = books("status", "logs", "--json")[1]["nodes"]
    assert ([node["state"] for node in nodes], sum(node["elected"] for node in nodes)) == (["trouble", None], 1)


def test_short_answers_say_what_is_true_now_and_never_urge_to_remove_a_window(books, narrow) -> None:
    def said(*words: str) -> str:
        code, out, err = books(*words)
        text = _STYLE.sub("", out)
        assert (code, max(map(len, text.splitlines())) <= 80, "--no-windows" in out + err) == (0, True, False)
        return re.sub(r"\d\d:\d\d UTC", "TIME", text)

    closed = f"{datetime.now(UTC) + timedelta(days=3):%a} 01:00-02:00 UTC"
    begun = said("upgrade", "books", *TO, "--window", closed)
    unattended = "No process is running the upgrade of books.\n"
    assert re.match(rf"◆ {unattended}  No node has been changed. Its maintenance window opens on \w+", begun)
    assert said("task", "show", "books").startswith(f"◆ {unattended}")
    assert said("task", "list", "books").splitlines()[-1].split()[1:4] == ["upgrade", "to", "3.4.0"]
    paused = said("task", "pause", "books").splitlines()
    assert paused[0] == "◆ books is paused before its first node until you resume it."
    assert paused[2:] == ["Resume:", "  shardlift task resume books"]
    assert said("task", "resume", "books").startswith(f"◆ Resumed. {unattended}")
    assert said("task", "policy", "books", "--no-windows").startswith(
        "✓ The task uses this policy starting with the next"
    )
    assert "The abort takes effect only while" in " ".join(said("task", "abort", "books").split())


def test_a_task_of_an_older_server_is_still_shown(books, fast_home) -> None:
    class Older(Home):
        def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
            return (HTTPStatus.NOT_FOUND, b"{}") if "/status" in path else super().send(method, path, body)

    assert books("restart", "books")[0] == 0
    assert books("task", "pause", "books", application=Older(fast_home))[1].startswith("◆ books is paused")
    assert books("task", "show", "books", application=Older(fast_home))[1].count("· books-ess-esn-") == 3
    code, _, err = books("status", application=Older(fast_home))
    assert (code, "older version of Shardlift" in err) == (1, True)


def test_a_closed_gate_is_named() -> None:
    found = [{"rule": "gate_heap", "subject": TWO, "evidence": "40 %, the limit is 10 %"}]
    waits = Wait(WaitKind.GATES, "its gates", {"task_id": "t", "findings": found})
    one = standing(STEPS, between_nodes=waits, policy=Policy(gates=Gates(heap_percent=10)))
    assert summary(one).detail == f"The gate heap_percent is closed at {TWO}: 40 %, the limit is 10 %."
    assert brief(one, may_act=True)[1] == "Continues automatically when its gates open (heap_percent)"


def test_a_pause_says_what_stays_changed() -> None:
    one = standing(STEPS, paused=True, at_rest=True)
    one = replace(one, seen=replace(one.seen, nodes=(loaded(ONE, 9, "3.4.0"), member(TWO), member(THREE))))
    assert summary(one).detail.endswith("Until then, rebalancing stays disabled, and the cluster runs two versions.")


def test_a_result_names_the_zone_and_explains_more_bytes_than_planned() -> None:
    ended = {"status": TaskStatus.SUCCESS, "ended_at": START, "kind": TaskKind.AZ_MIGRATION, "bytes_moved": 3 * 2**30}
    one = planned(standing(3 * STEPS, **ended), to_zone="b", leaving=Leaving(9, 2**30))
    found = summary(with_row(one, 0, evidence={"bytes_moved": 2**30}))
    assert found.sentence == "books moved 3 nodes to zone b"
    assert found.facts[1].why == "1.0 GiB evacuated; the rest is recovery and rebalancing"
