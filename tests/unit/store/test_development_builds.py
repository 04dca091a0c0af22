"""Tests that a migration refers to the manual steps once, and only if the old schema has any."""

import re
from pathlib import Path

import pytest
from sqlalchemy import NullPool, create_engine
from structlog.testing import capture_logs

from shardlift.manual import get_manual_text, load_manual_pages
from shardlift.store import postgresql, schema
from tests.support.databases.old_state_dirs import unpack_state_dir
from tests.support.databases.postgresql import get_shared_server

pytestmark = pytest.mark.slow

PAGE = "production#steps-for-older-schemas"
SCHEMAS = {
    "55dc6a5": "0007",
    "5a164b9": "0016",
    "3e474f9c": "0017",
    "1f3a1b29": "0022",
    "46806acb": "0023",
    "d123409e": "0025",
    "3c2dd91d": "0025",
    "eb35e7c6": "0028",
    "7dba942f": "0030",
    "fe41c21f": "0036",
}


def list_reported_schemas(output: object) -> list[str]:
    return re.findall(rf"schema (\d+) in `shardlift docs {PAGE}`", str(output))


@pytest.mark.parametrize(("commit", "revision"), SCHEMAS.items())
def test_sqlite_migration_refers_to_steps_once(shardlift, fast_home: Path, commit: str, revision: str) -> None:
    unpack_state_dir(commit, fast_home)
    code, _, err = shardlift("project", "list", "--json")
    assert (code, list_reported_schemas(err)) == (0, [revision])
    assert PAGE not in shardlift("project", "list")[2]


def test_every_schema_with_manual_steps_gets_the_warning() -> None:
    revisions = re.findall(r"Schema (\d{4})", get_manual_text(load_manual_pages(), PAGE))
    with capture_logs() as logs:
        for revision in revisions:
            schema.warn_about_development_build(revision)
    assert "0036" in revisions
    assert list_reported_schemas(logs) == revisions


def test_new_database_gets_no_warning(shardlift, fast_home: Path) -> None:
    code, _, err = shardlift("project", "list")
    assert (code, PAGE in err) == (0, False)


def test_restored_backup_refers_to_steps(shardlift, fast_home: Path, tmp_path: Path, monkeypatch) -> None:
    unpack_state_dir("46806acb", fast_home)
    backup = str(tmp_path / "backup.tar")
    assert shardlift("backup", backup, "--json")[0] == 0
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path / "restored"))
    code, _, err = shardlift("restore", backup, "--json")
    assert (code, list_reported_schemas(err)) == (0, ["0023"])


@pytest.mark.parametrize(("revision", "expected"), [(None, []), ("0017", ["0017"]), ("0036", ["0036"]), ("0037", [])])
def test_postgresql_migration_refers_to_steps_once(revision: str | None, expected: list[str]) -> None:
    url = get_shared_server().create_database("template0")
    if revision:
        schema.upgrade(create_engine(url.replace("://", "+psycopg://"), poolclass=NullPool), revision)
    with capture_logs() as logs:
        postgresql.migrate(url)
        postgresql.migrate(url)
    assert list_reported_schemas(logs) == expected
