"""Tests that the audit log records each change once and contains no secrets."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy.exc import DBAPIError

from shardlift.access.audit import ACCEPTED, FAILED, REFUSED, SIGN_IN, AuditEntry, set_audit_action, use_audit_entry
from shardlift.store.audit import AuditRow
from tests.support.api.api_client import ApiClient, get_clusters_path, open_api
from tests.support.api.api_project import ApiProject

pytestmark = pytest.mark.databases


def summarize_record(row: AuditRow) -> tuple[str, ...]:
    return row.actor, row.action, row.outcome, row.code


async def list_records(api: ApiClient, project_id: str | None = None) -> list[AuditRow]:
    return list((await api.service.audit.list(project_id)).items)


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="session")
async def test_change_is_audited_before_response_is_sent(world: ApiProject) -> None:
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "indices_backup_check": False, "agency": "a"}
    bad = {**body, "agency": "not ok"}
    path = world.get_cluster_path("/inst-type/all/image/upgrade")
    responses = [await world.call("POST", path, body=payload) for payload in (bad, body, body)]
    assert [response.status_code for response in responses] == [400, 200, 409]
    task = (await world.service.list_tasks(world.cluster.id)).items[0]
    await world.call("POST", f"/api/v1/tasks/{task.id}/pause", token=True)
    await world.call("PUT", world.get_cluster_path(f"/upgrade/{task.id}/retry"), {"retry_mode": "abort"})
    await world.call("GET", world.get_cluster_path("/upgrade/detail"))
    rows = list(reversed(await list_records(world.api, world.credentials.project_id)))
    assert [summarize_record(row) for row in rows] == [
        (world.credentials.ak, "upgrade", "refused", "CSS.5130"),
        (world.credentials.ak, "upgrade", "accepted", ""),
        (world.credentials.ak, "upgrade", "refused", "CSS.0011"),
        (world.credentials.ak, "pause", "accepted", ""),
        (world.credentials.ak, "abort", "accepted", ""),
    ]
    assert {(row.cluster_id, row.address) for row in rows} == {(world.cluster.id, "192.0.2.7")}
    assert [row.task_id for row in rows] == ["", task.id, "", task.id, task.id]
    assert [row.door for row in rows] == ["css", "css", "css", "native", "css"]
    assert [row.request_id for row in rows[:3]] == [response.headers["x-request-id"] for response in responses]
    for secret in (world.credentials.sk, world.credentials.token):
        assert secret not in str(rows)


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="session")
async def test_read_only_requests_are_not_audited(world: ApiProject) -> None:
    upgrade, node = {"image": world.target.id}, world.cluster.nodes[0]
    bodies = {
        "checks": upgrade,
        "plan": upgrade,
        "route/checks": upgrade,
        "migrate/checks": {"source": node.zone, "target": "az-c"},
        "replace/checks": {"node": node.name},
        "restart/checks": {},
    }
    for path, body in bodies.items():
        response = await world.call("POST", f"/api/v1/clusters/{world.cluster.id}/{path}", body=body, token=True)
        assert response.status_code == 200, (path, response.text)
    assert await list_records(world.api, world.credentials.project_id) == []


async def test_failed_sign_in_is_recorded_in_key_owners_project(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        credentials, other = await api.service.create_project("one"), await api.service.create_project("two")
        secret_in_the_wrong_field = "d" * 40
        await api.call(replace(credentials, sk="wrong"), "GET", get_clusters_path(credentials))
        await api.call(replace(credentials, ak=secret_in_the_wrong_field), "GET", get_clusters_path(credentials))
        await api.call(replace(credentials, token="guessed"), "GET", get_clusters_path(credentials), token=True)
        everything = await list_records(api)
        assert [summarize_record(row) for row in everything] == [
            ("token or header", SIGN_IN, "refused", "APIGW.0301"),
            ("dddddd...", SIGN_IN, "refused", "APIGW.0301"),
            (credentials.ak, SIGN_IN, "refused", "APIGW.0301"),
        ]
        assert secret_in_the_wrong_field not in str(everything)
        page = (await api.call(credentials, "GET", "/api/v1/audit")).json()
        assert (page["total"], page["records"][0]["actor"]) == (1, credentials.ak)
        assert (await api.call(other, "GET", "/api/v1/audit")).json() == {"total": 0, "records": []}


async def test_audit_records_are_paginated_newest_first(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
        for number in range(5):
            audit_entry = AuditEntry("css", actor=str(number), project_id=key.project_id, action="x")
            await api.service.audit.record(audit_entry, ACCEPTED)
        page = (await api.call(key, "GET", "/api/v1/audit?start=2&limit=2")).json()
        assert (page["total"], [record["actor"] for record in page["records"]]) == (5, ["3", "2"])
        assert (await api.call(key, "GET", "/api/v1/audit?start=0")).status_code == 400


@pytest.mark.slow
async def test_prune_enforces_project_limit_and_retention_period(fast_home: Path) -> None:
    async with open_api(fast_home, audit_records_max=20, audit_days=10) as api:
        audit = api.service.audit

        async def add_records(project_id: str, action: str, count: int) -> None:
            for _ in range(count):
                await audit.record(AuditEntry("css", project_id=project_id, action=action), ACCEPTED)

        await add_records("quiet", "upgrade", 1)
        await add_records("loud", SIGN_IN, 50)
        await add_records("loud", "upgrade", 50)
        assert (await audit.list("loud")).total < 20 + 2 + 2 * 16, "the audit log exceeded its limit"
        await audit.prune()
        kept = [row.action for row in (await audit.list("loud")).items]
        assert (kept.count("upgrade"), kept.count(SIGN_IN)) == (20, 2)
        assert (await audit.list("quiet")).total == 1, "a busy project removed the record of another one"
        api.clock.advance(timedelta(days=11).total_seconds())
        await audit.prune()
        assert (await audit.list()).total == 0


@pytest.mark.slow
async def test_rejected_requests_do_not_evict_accepted_records(fast_home: Path) -> None:
    async with open_api(fast_home, audit_records_max=20) as api:
        audit = api.service.audit
        accepted = AuditEntry("css", actor="key", project_id="mine", action="upgrade")
        await audit.record(accepted, ACCEPTED)
        for outcome in (REFUSED, FAILED):
            for _ in range(50):
                await audit.record(accepted, outcome, "CSS.0001")
        await audit.prune()
        kept = [row.outcome for row in (await audit.list("mine")).items]
        assert kept.count(ACCEPTED) == 1, "the accepted request was pruned"
        assert len(kept) == 1 + 20, "refused requests have a separate limit"


@pytest.mark.slow
async def test_sign_in_links_from_read_only_key_do_not_evict_other_audit_records(fast_home: Path) -> None:
    async with open_api(fast_home, audit_records_max=20, key_rate_per_s=0) as api:
        project = await api.service.create_project("one")
        viewer = await api.service.keys.create(project.project_id, viewer=True)
        assert (await api.call(project, "POST", "/api/v1/page-links", token=True)).status_code == 201
        for body in (b"", b'{"shared": true}') * 25:
            assert (await api.call(viewer, "POST", "/api/v1/page-links", token=True, body=body)).status_code == 201
        await api.service.audit.prune()
        assert [row.actor for row in await list_records(api)] == [viewer.ak, viewer.ak, project.ak]
        assert (await api.service.audit.verify()).problem == ""


async def test_audit_log_is_append_only(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        await api.service.audit.record(AuditEntry("css", actor="me", action="upgrade"), ACCEPTED)
        with pytest.raises(DBAPIError, match="append-only"):
            async with api.service.store.database.write() as connection:
                await connection.exec_driver_sql("UPDATE audit SET actor = 'somebody else'")
        assert (await list_records(api))[0].actor == "me"


async def test_audit_log_truncates_long_values(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        await api.service.audit.record(AuditEntry("css", actor="x" * 1000, action="y" * 1000), ACCEPTED)
        row = (await list_records(api))[0]
        assert (len(row.actor), len(row.action)) == (140, 64)


def test_audit_action_set_outside_request_is_ignored() -> None:
    set_audit_action("upgrade", cluster_id="c")
    with use_audit_entry(AuditEntry("css")) as audit_entry:
        set_audit_action("upgrade", cluster_id="c")
        set_audit_action("upgrade", task_id="t")
    set_audit_action("abort")
    assert (audit_entry.action, audit_entry.cluster_id, audit_entry.task_id) == ("upgrade", "c", "t")


@pytest.fixture
def command(shardlift) -> Callable[..., tuple[int, Any, str]]:
    return lambda *args: shardlift(*args, "--json")


@pytest.mark.slow
def test_cli_commands_are_audited(command) -> None:
    _, first, _ = command("project", "create", "one")
    _, second, _ = command("key", "create", "--name", "terraform")
    command("key", "rotate", second["ak"], "--overlap-s", "0")
    command("key", "revoke", first["ak"])
    code, refused, _ = command("key", "revoke", second["ak"])
    assert (code, refused["field"]) == (2, "ak")
    code, refused, _ = command("task", "abort", "no-such-task")
    assert code == 4
    command("key", "list")
    _, output, _ = command("audit", "list", "--project", "one")
    rows = list(reversed(output["records"]))
    assert [(row["action"], row["outcome"], row["code"], row["subject"]) for row in rows] == [
        ("project.create", "accepted", "", "one"),
        ("key.create", "accepted", "", second["ak"]),
        ("key.rotate", "accepted", "", second["ak"]),
        ("key.revoke", "accepted", "", f"{first['ak']} one"),
        ("key.revoke", "refused", "CSS.0001", second["ak"]),
    ]
    assert all(row["actor"].startswith("user:") and row["door"] == "command" for row in rows)
    for key in (first, second):
        assert key["sk"] not in str(output)
        assert key["token"] not in str(output)


def test_cli_rejects_invalid_unicode_names(command) -> None:
    """Reject lone surrogates, which Python produces when a terminal sends bytes that are not valid UTF-8."""
    command("project", "create", "one")
    for args in (("task", "list"), ("key", "revoke"), ("agency", "delete")):
        code, refused, _ = command(*args, "A\udcff")
        assert (code, refused["error"]) == (2, "usage")
        assert r"A\udcff" in refused["message"]
    code, refused, _ = command("key", "create", "--name", "A\udcff")
    assert (code, refused["error"]) == (2, "usage")


@pytest.mark.slow
def test_profile_is_updated_when_its_key_is_rotated(command, wording) -> None:
    _, first, _ = command("project", "create", "one")
    _, second, _ = command("key", "create")
    _, rotated, err = command("key", "rotate", second["ak"])
    assert err == wording(name="other_key")
    assert command("credentials")[1] == first
    _, rotated, err = command("key", "rotate", first["ak"])
    assert err == wording(name="profile_key")
    assert command("credentials")[1] == rotated
    _, _, err = command("key", "revoke", first["ak"])
    assert err == wording(name="revoked")
    _, keys, _ = command("key", "list")
    assert [key["ak"] for key in keys["keys"]] == [second["ak"]]
    assert not {"sk", "token", "secret"} & keys["keys"][0].keys()


@pytest.mark.slow
def test_cli_shows_and_rotates_master_key(command, fast_home: Path) -> None:
    command("project", "create", "one")
    _, before, _ = command("masterkey", "show")
    assert (before["file"], before["secrets"]) == (str(fast_home / "master.key"), 1)
    _, rotated, _ = command("masterkey", "rotate")
    assert [rotated["old_id"]] == before["key_ids"]
    assert command("masterkey", "show")[1]["key_ids"] == [rotated["new_id"]]
    (fast_home / "master.key").unlink()
    code, refused, _ = command("masterkey", "show")
    assert (code, refused["error"]) == (2, "master_key")
    assert refused["remedy"]
