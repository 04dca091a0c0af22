"""Tests that `audit verify` detects tampering with the audit log but accepts regular pruning."""

import asyncio
import bz2
import gzip
import lzma
import re
import sqlite3
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from shardlift.access.audit import ACCEPTED, REFUSED, SIGN_IN, AuditEntry
from shardlift.store.audit import AuditRow
from shardlift.store.audit_chain import serialize_audit_record, verify_lines
from shardlift.store.sqlite_schema import migrate
from tests.support.api.api_client import ApiClient, open_api
from tests.support.databases.old_schema import downgrade_database

ROW = AuditRow(
    id=7,
    at=datetime(2026, 11, 24, 12, 0, tzinfo=UTC),
    project_id="p",
    signin=False,
    actor="Zoë",
    address="192.0.2.7",
    door="css",
    action="upgrade",
    cluster_id="c",
    task_id="t",
    subject="",
    outcome="accepted",
    code="",
    request_id="r",
    previous="",
    digest="6d20263ec9a8afe1a9ddee004bccbac81ffbdb73f6bca6a03e21c96719db82a3",
)


async def add_records(api: ApiClient, count: int, project_id: str = "mine", action: str = "upgrade") -> None:
    for number in range(count):
        outcome = REFUSED if action == SIGN_IN or number % 3 == 2 else ACCEPTED
        await api.service.audit.record(AuditEntry("css", actor="me", project_id=project_id, action=action), outcome)


def tamper_with_log(home: Path, *statements: str) -> None:
    """Modify the audit log directly in the database file, as an attacker with file access could."""
    with closing(sqlite3.connect(home / "shardlift.db", isolation_level=None)) as database:
        database.execute("DROP TRIGGER IF EXISTS audit_is_append_only")
        for statement in statements:
            database.execute(statement)


async def export_log(api: ApiClient) -> list[str]:
    """Return the entire audit log in export format, one line per record."""
    rows = (await api.service.audit.list(limit=1000)).items
    return [serialize_audit_record(row.as_dict()) for row in reversed(rows)]


INSERT_FORGED_COPY = (
    "INSERT INTO audit SELECT (SELECT max(id) + 1 FROM audit), at, project_id, signin, 'somebody', address, door, "
    "action, cluster_id, task_id, subject, outcome, code, request_id, previous, digest FROM audit WHERE id = 8"
)


@pytest.mark.parametrize(
    ("statement", "problem_id"),
    [
        ("UPDATE audit SET actor = 'somebody else' WHERE id = 4", 4),
        ("UPDATE audit SET digest = '', previous = '' WHERE id = 4", 5),
        ("UPDATE audit SET digest = '', previous = '' WHERE id = 8", 8),
        ("DELETE FROM audit WHERE id = 4", 5),
        ("DELETE FROM audit WHERE id = 8", 8),
        ("DELETE FROM audit", 6),
        (INSERT_FORGED_COPY, 11),
    ],
)
async def test_verify_detects_database_tampering(fast_home: Path, statement: str, problem_id: int) -> None:
    async with open_api(fast_home) as api:
        await add_records(api, 8)
        await add_records(api, 2, "other")
        result = await api.service.audit.verify()
        assert (result.records, result.newest_id, result.problem) == (10, 10, "")
        await asyncio.to_thread(tamper_with_log, fast_home, statement)
        result = await api.service.audit.verify()
        assert (result.problem_id, bool(result.problem)) == (problem_id, True), result
        await add_records(api, 1)  # logging still works
        assert (await api.service.audit.verify()).problem_id is not None, "a new record must not hide it"


@pytest.mark.slow
async def test_verify_passes_after_pruning(fast_home: Path) -> None:
    async with open_api(fast_home, audit_records_max=20, audit_days=10) as api:
        await add_records(api, 3, "quiet")
        await add_records(api, 40, "loud", SIGN_IN)
        api.clock.advance(timedelta(days=6).total_seconds())
        await add_records(api, 70, "loud")
        await api.service.audit.prune()
        result = await api.service.audit.verify()
        assert (result.problem, result.records) == ("", 3 + 2 + 20 + 20)
        api.clock.advance(timedelta(days=6).total_seconds())
        await api.service.audit.prune()
        assert (await api.service.audit.verify()).records == 40, "the oldest records were pruned"
        api.clock.advance(timedelta(days=6).total_seconds())
        await api.service.audit.prune()
        assert (await api.service.audit.verify()).records == 0
        await add_records(api, 3, "quiet")
        result = await api.service.audit.verify()
        assert (result.problem, result.records) == ("", 3)


async def test_clock_jump_does_not_break_hash_chain(fast_home: Path) -> None:
    async with open_api(fast_home, audit_days=10) as api:
        for days in (0, -20, 20):
            api.clock.advance(timedelta(days=days).total_seconds())
            await add_records(api, 2)
        await api.service.audit.prune()
        result = await api.service.audit.verify()
        assert (result.problem, result.records) == ("", 6)


async def test_concurrent_writers_keep_hash_chain_valid(fast_home: Path) -> None:
    async with open_api(fast_home) as api, open_api(fast_home) as other:
        await asyncio.gather(*(add_records(api, 10, project) for api in (api, other) for project in ("mine", "yours")))
        result = await api.service.audit.verify()
        assert (result.problem, result.records, result.newest_id) == ("", 40, 40)
        assert verify_lines(await export_log(other)).records == 40


async def test_verify_detects_modified_export(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        await add_records(api, 8)
        await add_records(api, 2, "other")
        lines = await export_log(api)
    assert verify_lines(lines).records == 10
    assert verify_lines([*lines[:6], lines[6][:50], *lines[3:]]).records == 10, "records can be repeated after a crash"
    assert verify_lines([f"<85>1 2026 host shardlift - audit - {line}" for line in lines]).records == 10
    changed = lines[4].replace('"me"', '"somebody"')
    for tampered, problem_id in (
        ([*lines[:4], changed, *lines[5:]], 5),
        ([*lines, changed], 5),
        ([*lines[:4], *lines[5:]], 6),
        ([*lines[:4], lines[5], lines[4], *lines[6:]], 6),
        ([*lines[5:], *lines[:5]], 1),
    ):
        assert verify_lines(tampered).problem_id == problem_id


def test_record_digest_is_stable_across_versions() -> None:
    """The digest format must not change, or all existing audit logs would fail verification.

    `jq -caSj 'del(.digest)' | sha256sum` gives the same digest.
    """
    assert verify_lines([serialize_audit_record(ROW.as_dict())]).records == 1


@pytest.mark.slow
async def test_migration_keeps_legacy_records_without_digests(fast_home: Path) -> None:
    path = fast_home / "shardlift.db"
    async with open_api(fast_home) as api:
        await add_records(api, 3)
    await asyncio.to_thread(downgrade_database, path, "0013", ("audit",))
    await asyncio.to_thread(migrate, path)
    async with open_api(fast_home) as api:
        assert (await api.service.audit.list()).total == 3
        assert (await api.service.audit.verify()).records == 0
        await add_records(api, 3)
        result = await api.service.audit.verify()
        assert (result.problem, result.records, result.newest_id) == ("", 3, 6)


INSERT_LEGACY_RECORD = (
    "INSERT INTO audit (id, at, project_id, signin, actor, address, door, action, cluster_id, task_id, subject,"
    " outcome, code, request_id) SELECT (SELECT max(id) + 1 FROM audit), at, project_id, signin, actor, address, door,"
    " action, cluster_id, task_id, subject, outcome, code, request_id FROM audit WHERE id = 1"
)


async def test_verify_accepts_records_written_by_older_server(fast_home: Path) -> None:
    """A stored log can have records without digests between those with one."""
    async with open_api(fast_home) as api:
        for _ in range(2):
            await add_records(api, 3)
            await asyncio.to_thread(tamper_with_log, fast_home, INSERT_LEGACY_RECORD)
        await add_records(api, 1)
        result = await api.service.audit.verify()
        assert (result.problem, result.records, result.undigested, result.newest_id) == ("", 7, 2, 9)
        lines = await export_log(api)
        assert verify_lines([*lines, lines[3]]) == result


@pytest.mark.slow
def test_verify_command_reports_first_modified_record(
    shardlift: Callable[..., tuple[int, str, str]], fast_home: Path, wording
) -> None:
    for name in ("one", "two", "three"):
        shardlift("project", "create", name)
    code, out, _ = shardlift("audit", "verify")
    assert (code, re.findall(r"\d+", out)) == (0, ["3", "3"])
    assert out == wording
    tamper_with_log(fast_home, "UPDATE audit SET actor = 'somebody else' WHERE id = 2")
    code, result, err = shardlift("audit", "verify", "--json")
    assert (code, result["field"], result["value"]) == (1, "record", 2)
    assert err == wording


async def _create_sample_export(home: Path) -> list[str]:
    async with open_api(home) as api:
        await add_records(api, 9)
        return await export_log(api)


def test_verify_command_reads_rotated_files(
    shardlift: Callable[..., tuple[int, str, str]], fast_home: Path, wording
) -> None:
    lines = asyncio.run(_create_sample_export(fast_home))
    old, new = fast_home / "audit.log.1.gz", fast_home / "audit.log"
    old.write_bytes(gzip.compress("\n".join(lines[:5]).encode()))
    new.write_text("\n".join(lines[5:]))
    code, _, err = shardlift("audit", "verify", "/dev/zero")
    assert (code, "1048576" in err) == (2, True), err
    assert err == wording
    code, result, _ = shardlift("audit", "verify", str(old), str(new), "--json")
    assert (code, result["records"], result["newest_id"]) == (0, 9, 9)
    code, result, _ = shardlift("audit", "verify", str(new), str(old), "--json")
    assert (code, result["field"], result["value"]) == (1, "record", 1)
    for text in ("", "no records", '{"id": 1}', "{" * 100_000):
        new.write_text(text)
        code, result, _ = shardlift("audit", "verify", str(new), "--json")
        assert code == 2
        assert result["message"] == wording
    code, result, _ = shardlift("audit", "verify", str(fast_home / "missing"), "--json")
    assert (code, result["field"], result["value"]) == (2, "FILE", str(fast_home / "missing"))


@pytest.mark.slow
def test_verify_command_reads_compressed_utf8_only(shardlift, fast_home: Path) -> None:
    text, file = "\r\n".join(asyncio.run(_create_sample_export(fast_home))), fast_home / "AUDIT.GZ"

    def verify(content: bytes) -> tuple[int, int | str]:
        file.write_bytes(content)
        code, result, _ = shardlift("audit", "verify", str(file), "--json")
        return code, result.get("records") or result["field"]

    assert verify(text.encode("utf-8-sig")) == (0, 9)
    assert verify("cron: für Köln\n".encode("latin-1") + text.encode()) == (0, 9)
    for encoding in ("utf-16", "utf-16-le", "utf-16-be", "utf-32"):
        assert verify(text.encode(encoding)) == (2, "FILE"), encoding
    assert verify(bytes(100) + text.encode()) == (0, 9)
    for module in (gzip, bz2, lzma):
        packed = module.compress(text.encode())
        assert verify(packed) == (0, 9), module
        assert verify(packed[:-20]) == verify(packed[:10] + b"\xff" * 99) == (2, "FILE"), module
    assert verify(b"\x28\xb5\x2f\xfd" + bytes(20)) == (2, "FILE")  # corrupt zstd
