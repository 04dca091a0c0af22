"""Tests for the output of `status`, `task show` and the task control commands."""

import re
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from http import HTTPStatus

import pytest

from shardlift.cli.connection.session import LocalConnection
from shardlift.cli.display.status import print_cluster_status
from shardlift.cli.display.task import print_task
from shardlift.model import Gates, OutgoingCopies, Policy, SubStep, TaskKind, TaskStatus, Wait, WaitKind
from shardlift.planning.snapshots import SnapshotCoverage
from shardlift.polling.monitor import ClusterReading
from shardlift.server.native.schemas.summaries import SummaryDocument
from shardlift.server.native.status import NodeLineDocument
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import AuditRecord
from shardlift.summary.status import build_node_lines, iter_status_facts
from shardlift.summary.status_line import format_status_line
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import IMAGE, START, make_task, serialize_task
from tests.support.clusters.summaries import (
    CLUSTER,
    GREEN,
    ONE,
    STEPS,
    THREE,
    TWO,
    make_cluster_state,
    replace_task_step,
    summarize_sample_task,
)

SIM = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "1MiB", "--speed", "5000")
TO = ("--to", "opensearch:3.4.0")
_STYLE = re.compile(r"\x1b\[[\d;]*m")


@pytest.fixture
def narrow(monkeypatch) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "80")


def build_status(state: ClusterState, elected: str) -> dict:
    return {
        "task_id": state.task.id,
        "ref": "books",
        "interrupted": False,
        "summary": SummaryDocument.model_validate(summarize_sample_task(state)).model_dump(),
        "facts": [
            asdict(fact)
            for fact in iter_status_facts(state, [AuditRecord(START, "ops", "upgrade", True)], of_task=False)
        ],
        "nodes": [NodeLineDocument.model_validate(line).model_dump() for line in build_node_lines(state, elected)],
    }


def replace_first_node_plan(cluster_state: ClusterState, **changes) -> ClusterState:
    """Return a copy of the cluster state with the given changes applied to the first node's plan."""
    first, *others = cluster_state.task.plan.batches
    plan = replace(cluster_state.task.plan, batches=((replace(first[0], **changes),), *others))
    return replace(cluster_state, task=replace(cluster_state.task, plan=plan))


def make_node_with_load(name: str, heap: int, version: str = "2.19.4"):
    disk = {"disk_total_bytes": 100 * 2**30, "disk_available_bytes": 52 * 2**30}
    return replace(make_observed_node(name, version=version), heap_used_percent=heap, **disk)


def test_status_shows_that_cluster_is_waiting_for_canary_approval(narrow, capsys, snapshot) -> None:
    wait = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t", "copies_held": 0, "is_replicated": True})
    state = replace_first_node_plan(make_cluster_state(SubStep.CLUSTER_REJOIN, policy=Policy(canary=True)), canary=True)
    state = replace_task_step(state, SubStep.CLUSTER_REJOIN, progress=wait.as_progress())
    state = replace(
        state,
        reading=ClusterReading(
            state.now,
            GREEN,
            (make_node_with_load(ONE, 9, "3.4.0"), make_node_with_load(TWO, 61), make_node_with_load(THREE, 58)),
        ),
    )
    state = replace(
        state, snapshots=SnapshotCoverage(4, (), "books", state.now - timedelta(hours=5), names=("nightly",))
    )
    print_cluster_status(build_status(state, THREE), everything=False)
    assert _STYLE.sub("", capsys.readouterr().out) == snapshot


def test_large_cluster_status_lists_only_nodes_that_differ(narrow, capsys, snapshot) -> None:
    nodes = tuple(replace(CLUSTER.nodes[0], id=f"n{at}", name=f"es-{at}", zone="abc"[at % 3]) for at in range(100))
    cluster, done = replace(CLUSTER, nodes=nodes), 40 * STEPS + SubStep.NODE_START
    seen = tuple(
        make_node_with_load(f"es-{at}", 30 + at // 2, "3.4.0" if at < 40 else "2.19.4") for at in range(100) if at != 40
    )
    now = START + timedelta(minutes=done)
    state = ClusterState(cluster, ClusterReading(now, GREEN, seen), now, make_task(cluster, IMAGE, done=done), IMAGE)
    status = build_status(state, "es-99")
    print_cluster_status(status, everything=False)
    assert _STYLE.sub("", capsys.readouterr().out) == snapshot
    print_cluster_status(status, everything=True)
    assert _STYLE.sub("", capsys.readouterr().out).partition("  NODE")[2].count("  es-") == 100
    print_task(serialize_task(replace(state.task, bytes_moved=178_956_970_660)), status, verbose=False)
    shown = _STYLE.sub("", capsys.readouterr().out)
    assert "moved     166.7 GiB" in shown
    assert re.findall(r"^  \S (\S+)", shown, re.MULTILINE) == ["37", *(f"es-{at}" for at in range(37, 44)), "56"]


@pytest.mark.slow
def test_status_lists_clusters_that_need_attention_first(books, snapshot) -> None:
    for name in ("logs", "shop", *(f"dev-{at}" for at in range(5))):
        assert books("cluster", "create", name, *SIM, "--nodes", "2", "--replicas", "0")[0] == 0
    assert books("fault", "add", "logs", "disk-full", "--node", "1")[0] == 0
    assert books("restart", "books", submit_only=True)[0] == books("task", "pause", "books")[0] == 0
    assert books("status") == (0, snapshot, "")
    assert books("status", "--all")[1].count("3.8.0") == 6
    status = books("status", "--json")[1]
    assert [cluster["name"] for cluster in status["clusters"]][:3] == ["logs", "books", "dev-0"]
    assert (status["total"], len(status["clusters"]), status["others"]) == (8, 8, "")
    nodes = books("status", "logs", "--json")[1]["nodes"]
    assert ([node["state"] for node in nodes], sum(node["elected"] for node in nodes)) == (["trouble", None], 1)


@pytest.mark.slow
def test_task_commands_show_state_and_never_suggest_skipping_maintenance_window(books, narrow, wording) -> None:
    def run_command(*args: str, submit_only: bool = False) -> str:
        code, out, err = books(*args, submit_only=submit_only)
        text = _STYLE.sub("", out)
        assert (code, max(map(len, text.splitlines())) <= 80, "--no-windows" in out + err) == (0, True, False)
        return re.sub(r"\d\d:\d\d UTC", "TIME", text)

    closed = f"{datetime.now(UTC) + timedelta(days=3):%a} 01:00-02:00 UTC"
    started = run_command("upgrade", "books", *TO, "--window", closed, submit_only=True)
    unattended = started.splitlines()[0]
    assert unattended == wording
    detail, _ = re.split(r" [A-Z]\w+day", started.splitlines()[1])  # the rest wraps differently on each weekday
    assert detail == wording
    assert run_command("task", "show", "books").splitlines()[0] == unattended
    assert run_command("task", "list", "books").splitlines()[-1].split()[1:4] == ["upgrade", "to", "3.4.0"]
    paused = run_command("task", "pause", "books").splitlines()
    assert paused[0] == wording
    assert paused[3:] == ["  shardlift task resume books"]
    assert run_command("task", "resume", "books").splitlines()[0] == wording
    assert run_command("task", "policy", "books", "--no-windows") == wording
    assert run_command("task", "abort", "books", submit_only=True) == wording


@pytest.mark.slow
def test_task_is_shown_if_its_status_cannot_be_fetched(books, fast_home, wording) -> None:
    class FailingServer(LocalConnection):
        def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
            return (HTTPStatus.BAD_GATEWAY, b"{}") if "/status" in path else super().send(method, path, body)

    assert books("restart", "books", submit_only=True)[0] == 0
    assert books("task", "pause", "books", application=FailingServer(fast_home))[1].splitlines()[0] == wording
    assert books("task", "show", "books", application=FailingServer(fast_home))[1].count("· books-ess-esn-") == 3


def test_task_summary_shows_which_gate_is_blocking(wording) -> None:
    findings = [{"rule": "gate_heap", "subject": TWO, "evidence": "40 %, the limit is 10 %"}]
    wait = Wait(WaitKind.GATES, "its gates", {"task_id": "t", "findings": findings})
    state = make_cluster_state(STEPS, between_nodes=wait, policy=Policy(gates=Gates(heap_percent=10)))
    detail, status = summarize_sample_task(state).detail, format_status_line(state, may_act=True)[1]
    assert (TWO in detail, "heap_percent" in detail, "heap_percent" in status) == (True, True, True)
    assert [detail, status] == wording


def test_paused_summary_lists_changes_still_in_effect(wording) -> None:
    state = make_cluster_state(STEPS, paused=True, at_rest=True)
    state = replace(
        state,
        reading=replace(
            state.reading,
            nodes=(make_node_with_load(ONE, 9, "3.4.0"), make_observed_node(TWO), make_observed_node(THREE)),
        ),
    )
    assert summarize_sample_task(state).detail == wording


def test_migration_summary_shows_zone_and_explains_extra_bytes_moved(wording) -> None:
    ended = {"status": TaskStatus.SUCCESS, "ended_at": START, "kind": TaskKind.AZ_MIGRATION, "bytes_moved": 3 * 2**30}
    state = replace_first_node_plan(
        make_cluster_state(3 * STEPS, **ended), to_zone="b", leaving=OutgoingCopies(9, 2**30)
    )
    summary = summarize_sample_task(replace_task_step(state, 0, evidence={"bytes_moved": 2**30}))
    assert summary.sentence == wording
    assert "1.0 GiB" in summary.facts[1].why
    assert summary.facts[1].why == wording
