"""Tests for the stored formats that migrations convert, and that the tests of whole state directories do not cover."""

import json
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import Task, Wait, WaitKind
from shardlift.model.plan import PriorSnapshots
from shardlift.model.snapshot_request import Occasion
from shardlift.model.stages import Stage
from shardlift.store.jobs import JobStore
from shardlift.store.snapshot_requests import SnapshotRequests
from tests.support.databases.old_state_dirs import unpack_state_dir

pytestmark = pytest.mark.slow

_OF_TASK = {"task_id": "t1"}


@contextmanager
def edit_recorded_database(state_dir: Path) -> Iterator[sqlite3.Connection]:
    unpack_state_dir("7dba942f", state_dir)
    with closing(sqlite3.connect(state_dir / "shardlift.db")) as database, database:
        yield database


async def load_migrated_task(state_dir: Path) -> Task:
    async with open_home_service(Settings(home=state_dir)) as service:
        (task,) = (await service.list_tasks((await service.load_cluster("drain")).id)).items
        return task


@pytest.mark.parametrize(
    ("stored", "wait"),
    [
        (
            "its maintenance window, at 01:00 UTC; to go on before that, `shardlift task policy t1 --no-windows`",
            Wait(WaitKind.WINDOW, "its maintenance window, at 01:00 UTC", _OF_TASK),
        ),
        (
            "it is paused: `shardlift task resume t1` lets it go on",
            Wait(WaitKind.PAUSE, "an operator to resume it", _OF_TASK),
        ),
        (
            "paused by its gates, closed (n1): put right what loads the cluster, then `shardlift task resume t1`",
            Wait(
                WaitKind.PAUSE,
                "an operator to reduce the load and resume the task; its gates were closed (n1)",
                _OF_TASK,
            ),
        ),
        ("something else", Wait(WaitKind.OTHER, "something else")),
    ],
    ids=["window", "pause", "gates", "other"],
)
async def test_plain_text_wait_gets_its_kind(fast_home: Path, stored: str, wait: Wait) -> None:
    with edit_recorded_database(fast_home) as database:
        database.execute("UPDATE task SET waiting_for = ?", (stored,))
    assert (await load_migrated_task(fast_home)).between_nodes == wait


async def test_stage_lines_get_their_results(fast_home: Path) -> None:
    results = {
        "Download: OpenSearch 3.4.0 is on all hosts": "passed",
        "Rehearsal: passed on 3 nodes": "passed",
        "Rehearsal: failed on h1 (error: unknown setting); passed on 2 nodes": "failed",
        "Rehearsal: inconclusive on h1 (no memory)": "inconclusive",
        "Rehearsal: did not pass": "inconclusive",
        "Rehearsal: passed on only 2 of 3 nodes": "inconclusive",
    }
    wait = {"waiting_for": "its hosts", "kind": "prepare", "stages": [*results]}
    with edit_recorded_database(fast_home) as database:
        database.execute(
            "UPDATE task SET plan = json_set(plan, '$.stages', json(?)), waiting_for = ?",
            (json.dumps([*results]), json.dumps(wait)),
        )
    task = await load_migrated_task(fast_home)
    assert {str(stage): stage.result for stage in task.plan.stages} == results
    assert Stage.from_dicts(task.between_nodes.evidence["stages"]) == [*task.plan.stages]


async def test_warnings_get_their_fields(fast_home: Path) -> None:
    texts = [
        {"reason": "Shardlift will change the configuration for Elasticsearch 9.2.4"},
        {"reason": "Kibana uses this cluster, and must also be upgraded to 9.2.4"},
        {"reason": "Kibana 8.19.21 must run between the hops, but the upgrade path does not wait for it"},
        {"reason": "on Elasticsearch 9.2.4, these indices will be permanently read-only"},
        {"reason": "Kibana or OpenSearch Dashboards uses this cluster, and running two versions of it loses changes"},
        {"remedy": "keep only the old defaults that you depend on. While on OpenSearch 2.19.4, send it"},
        {"evidence": "untested authentication methods: office (ldap), sso (saml)"},
    ]
    empty = {"rule": "r", "severity": "warn", "subject": "", "reason": "", "evidence": "", "remedy": ""}
    with edit_recorded_database(fast_home) as database:
        stored = json.dumps([empty | text for text in texts])
        database.execute("UPDATE task SET plan = json_set(plan, '$.findings', json(?))", (stored,))
    *findings, defaults, logins = (await load_migrated_task(fast_home)).plan.findings
    assert [(finding.topic, finding.version) for finding in findings] == [
        ("configuration_edits", "9.2.4"),
        ("kibana", "9.2.4"),
        ("kibana_between_hops", "8.19.21"),
        ("read_only_indices", "9.2.4"),
        ("dashboards", ""),
    ]
    assert defaults.remedy_version == "2.19.4"
    assert logins.names == ("office (ldap)", "sso (saml)")


async def test_route_beside_jobs_becomes_a_job_with_a_hidden_host_command(fast_home: Path) -> None:
    policy = json.dumps({"host_command": ["/bin/deploy", "password"], "snapshot": True})
    with edit_recorded_database(fast_home) as database:
        database.execute(
            "INSERT INTO route (id, cluster_id, project_id, status, agency, backup_check, load_check, policy,"
            " created_at) SELECT 'late', id, project_id, 'RUNNING', '', 1, 1, ?, created_at FROM cluster"
            " WHERE name = 'drain'",
            (policy,),
        )
        database.execute("INSERT INTO route_hop VALUES ('late', 0, 'image', NULL)")
    async with open_home_service(Settings(home=fast_home)) as service:
        job = await JobStore(service.store.database).get("late")
        assert await service.host_commands.read(job.request.policy) == ("/bin/deploy", "password")
    assert job.request.policy.host_command == ("/bin/deploy", "***")
    assert job.images == ("image",)
    assert job.request.snapshot


async def test_jobs_learn_the_size_of_their_group(fast_home: Path) -> None:
    with edit_recorded_database(fast_home) as database:
        groups = dict(database.execute("SELECT id, group_id FROM job WHERE kind = 'UPGRADE'"))
    members = Counter(filter(None, groups.values()))
    async with open_home_service(Settings(home=fast_home)) as service:
        sizes = {job_id: (await JobStore(service.store.database).get(job_id)).group_size for job_id in groups}
    assert sizes == {job_id: members.get(group_id, 1) for job_id, group_id in groups.items()}
    assert 2 in sizes.values()


async def test_only_outdated_sessions_are_deleted(fast_home: Path) -> None:
    with edit_recorded_database(fast_home) as database:
        ak, key = database.execute("SELECT ak, token_sha256 FROM access_key").fetchone()
        name = f"ann (key {ak[:8]})"
        rows = [
            ("kept account", "session", 4, "root", "", "owner"),
            ("kept guest", "guest", 1, f"guest of {name}", key, ""),
            ("kept key", "session", 2, name, key, ""),
            ("no owner", "share", 1, "guest of ann", "", ""),
            ("no key in the name", "session", 2, "root", key, ""),
            ("another key in the name", "session", 2, "root (key 00000000)", key, ""),
            ("guest without its kind", "session", 1, f"guest of {name}", key, ""),
        ]
        database.execute("DELETE FROM session")
        columns = "token_sha256, kind, role, person, key_sha256, account, until"
        database.executemany(f"INSERT INTO session ({columns}) VALUES (?, ?, ?, ?, ?, ?, '2999-01-01')", rows)
    async with open_home_service(Settings(home=fast_home)) as service:
        kept = await service.store.database.lookup("SELECT token_sha256 FROM session ORDER BY 1", {})
    assert kept == [("kept account",), ("kept guest",), ("kept key",)]


async def test_snapshots_of_a_task_are_kept(fast_home: Path) -> None:
    prior = {"snapshots": ["nightly"], "ended_at": "2026-01-05T01:00:00Z", "missing": 2, "missing_sample": ["a"]}
    with edit_recorded_database(fast_home) as database:
        database.execute("UPDATE task SET plan = json_set(plan, '$.backup', json(?))", (json.dumps(prior),))
        query = "SELECT task.id, cluster_id FROM task JOIN cluster ON cluster.id = cluster_id WHERE name = 'drain'"
        task_id, cluster_id = database.execute(query).fetchone()
        database.execute(
            "INSERT INTO snapshot_request (id, task_id, created_at, name, description, indices, state, repository, "
            "skipped) VALUES ('r1', ?, '2026-01-05 02:00:00', 'last', '', '', 'closed', 's3', '[]')",
            (task_id,),
        )
    task = await load_migrated_task(fast_home)
    assert task.plan.backup == PriorSnapshots(("nightly",), datetime(2026, 1, 5, 1, tzinfo=UTC), 2)
    async with open_home_service(Settings(home=fast_home)) as service:
        (request,) = await SnapshotRequests(service.store.database, cluster_id).list_all(task_id)
    assert (request.name, request.repository, request.occasion) == ("last", "s3", Occasion.OPERATOR)
