"""Tests that `home copy`, `backup` and `restore` lose no data, and change nothing when misused."""

import asyncio
import io
import json
import socket
import sqlite3
import stat
import tarfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import psycopg
import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import load_settings
from shardlift.config.state_dir import hold_server_lock
from shardlift.server.app import create_app
from shardlift.server.auth.signing import sign_request
from shardlift.timing.clock import SystemClock
from tests.support.databases.postgresql import get_shared_server

Shardlift = Callable[..., tuple[int, Any, str]]
URL = "SHARDLIFT_DATABASE_URL"


@pytest.fixture
def url(monkeypatch: pytest.MonkeyPatch) -> str:
    """An empty database in PostgreSQL."""
    database_url = get_shared_server().create_database()
    monkeypatch.setenv(URL, database_url)
    return database_url


@pytest.fixture
def used(books: Shardlift, monkeypatch: pytest.MonkeyPatch) -> Shardlift:
    """A state directory with a finished and a paused task, keys, an agency, a snapshot and snapshot settings."""
    monkeypatch.delenv(URL, raising=False)
    for command in (
        "upgrade books --to opensearch:3.4.0 --watch",
        "snapshot create books --name first --description before",
        "cluster create films --image opensearch:2.19.4 --driver sim --data 10MiB --speed 5000",
        "key create --name robot",
        "agency create night --allow upgrade",
    ):
        code, _, err = books(*command.split())
        assert code == 0, err
    assert books("upgrade", "films", "--to", "opensearch:3.4.0", submit_only=True)[0] == 0
    assert books("task", "pause", get_latest_task_id(books, "films"))[0] == 0
    return books


def get_latest_task_id(shardlift: Shardlift, cluster: str) -> str:
    return str(shardlift("task", "list", cluster, "--json")[1]["tasks"][0]["task_id"])


def collect_visible_state(shardlift: Shardlift) -> dict[str, Any]:
    """Return the JSON output of the commands that show the stored state, keyed by command."""
    commands = (
        "cluster show books",
        "cluster show films",
        "snapshot list books",
        "key list",
        "agency list",
        "audit list",
    )
    tasks = (f"task show {get_latest_task_id(shardlift, name)}" for name in ("books", "films"))
    seen = {line: shardlift(*line.split(), "--json") for line in (*commands, *tasks, "audit verify")}
    assert {code for code, *_ in seen.values()} == {0}
    return {line: document for line, (_, document, _) in seen.items()}


def send_signed_request(shardlift: Shardlift) -> int:
    """Send a signed API request against the current state directory, and return the status code."""
    keys = shardlift("credentials", "--json")[1]

    async def fetch_status_code() -> int:
        async with open_home_service(load_settings()) as service:
            transport = httpx.ASGITransport(create_app(service))
            async with httpx.AsyncClient(transport=transport, base_url="http://here") as client:
                path = f"http://here/v1.0/{keys['project_id']}/clusters"
                headers = sign_request("GET", path, ak=keys["ak"], sk=keys["sk"], now=SystemClock().now())
                return (await client.get(path, headers=headers)).status_code

    return asyncio.run(fetch_status_code())


def test_state_is_copied_to_postgresql_and_back(
    used: Shardlift, url: str, monkeypatch: pytest.MonkeyPatch, fast_home: Path, wording
) -> None:
    monkeypatch.delenv(URL)
    before = collect_visible_state(used)
    monkeypatch.setenv(URL, url)
    code, copied, err = used("home", "copy", "--to", "postgresql", "--json")
    assert (code, copied["database"]) == (0, "postgresql"), err
    assert collect_visible_state(used) == before
    assert send_signed_request(used) == 200
    assert used("task", "resume", get_latest_task_id(used, "films"), "--watch")[0] == 0
    assert used("restart", "films", "--watch")[0] == 0, "new tasks get new numbers"

    monkeypatch.delenv(URL)
    code, _, err = used("cluster", "list")
    assert (code, URL in err) == (2, True), "the old database can no longer be used"
    assert err == wording
    monkeypatch.setenv(URL, url)
    before = collect_visible_state(used)
    code, _, err = used("home", "copy", "--to", "sqlite")
    assert code == 0, err
    code, _, err = used("cluster", "list")
    assert (code, str(fast_home) in err) == (2, True), err
    assert err.replace(f" {socket.gethostname()}\n", " <host>\n") == wording
    monkeypatch.delenv(URL)
    assert collect_visible_state(used) == before
    assert send_signed_request(used) == 200
    assert used("restart", "films", "--watch")[0] == 0


def test_postgresql_backup_is_restored_to_sqlite(
    used: Shardlift, url: str, monkeypatch: pytest.MonkeyPatch, fast_home: Path
) -> None:
    assert used("home", "copy", "--to", "postgresql")[0] == 0
    keys = used("key", "list", "--json")[1]
    file = fast_home / "backup.tar"
    code, _, err = used("backup", str(file))
    assert (code, "master key" in err) == (0, True), err
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    monkeypatch.delenv(URL)
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home / "new"))
    code, restored, err = used("restore", str(file), "--json")
    assert code == 0, err
    (paused,) = restored["paused"]
    assert f"shardlift task show {paused}" in err
    assert used("key", "list", "--json")[1] == keys
    assert send_signed_request(used) == 200
    assert {path.name for path in (fast_home / "new").iterdir()} >= {"shardlift.db", "master.key", "home.id"}
    assert not [path for path in fast_home.rglob("shardlift.*") if path.is_dir()], "no copies are left"


def test_copy_is_aborted_on_row_mismatch(books: Shardlift, url: str, monkeypatch: pytest.MonkeyPatch, wording) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(
            "CREATE FUNCTION spoil() RETURNS trigger LANGUAGE plpgsql AS"
            " $$ BEGIN NEW.name = NEW.name || '!'; RETURN NEW; END $$"
        )
        connection.execute("CREATE TRIGGER spoil BEFORE INSERT ON node FOR EACH ROW EXECUTE FUNCTION spoil()")
    code, _, err = books("home", "copy", "--to", "postgresql")
    assert code == 1, err
    assert err == wording
    with psycopg.connect(url) as connection:
        assert connection.execute("SELECT count(*) FROM project").fetchone() == (0,)
    monkeypatch.delenv(URL)
    assert books("cluster", "show", "books")[0] == 0


# Invalid usage


@pytest.mark.parametrize("to", ["postgresql", "sqlite"])
def test_copy_requires_database_url(books: Shardlift, to: str, monkeypatch: pytest.MonkeyPatch, wording) -> None:
    monkeypatch.delenv(URL, raising=False)
    code, _, err = books("home", "copy", "--to", to)
    assert (code, URL in err) == (2, True)
    assert err == wording


def test_switching_to_postgresql_requires_copying_existing_state(books: Shardlift, url: str) -> None:
    code, _, err = books("cluster", "list")
    assert (code, "`shardlift home copy --to postgresql`" in err) == (2, True), err
    assert books("home", "copy", "--to", "postgresql")[0] == 0, url
    assert books("cluster", "show", "books")[0] == 0


def test_copy_requires_empty_target_database(books: Shardlift, url: str, wording) -> None:
    with psycopg.connect(url) as connection:
        connection.execute("INSERT INTO project (id, name, created_at) VALUES ('p', 'theirs', now())")
    code, _, err = books("home", "copy", "--to", "postgresql")
    assert (code, "createdb" in err) == (2, True), err
    assert err == wording


def test_copy_does_not_overwrite_sqlite_database(books: Shardlift, url: str, fast_home: Path, wording) -> None:
    code, _, err = books("home", "copy", "--to", "sqlite")
    assert (code, f"{fast_home}/shardlift.db" in err) == (2, True), err
    assert err == wording
    with psycopg.connect(url) as connection:
        assert connection.execute("SELECT to_regclass('copied_to_sqlite')").fetchone() == (None,)


def test_copy_is_refused_while_server_is_running(books: Shardlift, url: str, fast_home: Path, wording) -> None:
    with hold_server_lock(fast_home):
        for to in ("postgresql", "sqlite"):
            code, _, err = books("home", "copy", "--to", to)
            assert code == 5, err
            assert err == wording
    assert url


def test_copy_is_refused_while_sqlite_database_is_in_use(books: Shardlift, url: str, fast_home: Path) -> None:
    """Another command might be running a task, and would continue to use the old database."""
    with closing(sqlite3.connect(fast_home / "shardlift.db")) as other:
        other.execute("SELECT * FROM project").fetchall()
        code, _, err = books("home", "copy", "--to", "postgresql")
    assert (code, "locked" in err) == (1, True), err
    assert (fast_home / "shardlift.db").exists()
    with psycopg.connect(url) as connection:
        assert connection.execute("SELECT count(*) FROM project").fetchone() == (0,)


def test_copy_is_refused_while_worker_uses_postgresql(books: Shardlift, url: str) -> None:
    with psycopg.connect(url, application_name="shardlift"):
        code, _, err = books("home", "copy", "--to", "postgresql")
    assert (code, "127.0.0.1" in err, "shardlift worker" in err) == (5, True, True), err


def test_backup_does_not_overwrite_existing_file(books: Shardlift, fast_home: Path) -> None:
    file = fast_home / "notes.txt"
    file.write_text("mine")
    code, _, err = books("backup", str(file))
    assert (code, "File exists" in err, file.read_text()) == (2, True, "mine")


def test_backup_requires_master_key(books: Shardlift, fast_home: Path, wording) -> None:
    (fast_home / "master.key").unlink()
    code, _, err = books("backup", str(fast_home / "b.tar"))
    assert (code, (fast_home / "b.tar").exists()) == (2, False), err
    assert err == wording


def test_restore_does_not_overwrite_existing_state(books: Shardlift, fast_home: Path) -> None:
    assert books("backup", str(fast_home / "b.tar"))[0] == 0
    code, _, err = books("restore", str(fast_home / "b.tar"))
    assert (code, f"mv {fast_home} " in err) == (2, True)
    assert books("cluster", "show", "books")[0] == 0


def test_restore_recovers_deleted_database(books: Shardlift, tmp_path: Path, fast_home: Path) -> None:
    """Other files in the state directory remain, and SQLite must not apply the old WAL to the restored database."""
    before = books("cluster", "show", "books", "--json")
    assert books("backup", str(tmp_path / "b.tar"))[0] == 0
    database, log = fast_home / "shardlift.db", fast_home / "shardlift.db-wal"
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("UPDATE cluster SET name = 'lost'")
        connection.commit()
        log_bytes = log.read_bytes()
    database.unlink()
    log.write_bytes(log_bytes)
    assert books("cluster", "list")[0] == 2
    code, _, err = books("restore", str(tmp_path / "b.tar"))
    assert code == 0, err
    assert books("cluster", "show", "books", "--json") == before


def test_restore_requires_matching_master_key(
    books: Shardlift, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    assert books("backup", str(tmp_path / "b.tar"))[0] == 0
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path / "new"))
    assert books("masterkey", "show")[0] == 0
    (tmp_path / "new" / "shardlift.db").unlink()
    (tmp_path / "new" / "home.id").unlink(missing_ok=True)
    contents = {path: path.read_bytes() for path in (tmp_path / "new").iterdir()}
    code, _, err = books("restore", str(tmp_path / "b.tar"))
    assert code == 2, err
    assert err == wording
    assert {path: path.read_bytes() for path in contents} == contents
    assert not (tmp_path / "new" / "home.id").exists()


def _make_member_adder(name: str, **more: Any) -> Callable[[Path, Path], None]:
    """Return a function that copies a backup archive and appends the given tar member."""

    def add_member(good: Path, bad: Path) -> None:
        bad.write_bytes(good.read_bytes())
        member = tarfile.TarInfo(name)
        for field, value in more.items():
            setattr(member, field, value)
        with tarfile.open(bad, "a:") as archive:
            archive.addfile(member, io.BytesIO(b"\0" * member.size))

    return add_member


def _truncate_backup(good: Path, bad: Path) -> None:
    bad.write_bytes(good.read_bytes()[:50_000])


def _write_key_only_backup(good: Path, bad: Path) -> None:
    del good
    with tarfile.open(bad, "w:") as archive:
        archive.addfile(tarfile.TarInfo("master.key"))


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (_make_member_adder("../evil", size=3), "it contains '../evil'"),
        (_make_member_adder("serve.json", size=3), "it contains 'serve.json'"),
        (_make_member_adder("master.key", type=tarfile.SYMTYPE, linkname="/etc/shadow"), "it contains 'master.key'"),
        (
            _make_member_adder("credentials.toml", type=tarfile.LNKTYPE, linkname="home.id"),
            "it contains 'credentials.toml'",
        ),
        (_make_member_adder("master.key", size=10**7), "master.key is too large"),
        (_make_member_adder("home.id", size=3), "not a valid state directory ID"),
        (_truncate_backup, "unexpected end"),
        (_write_key_only_backup, "it is missing home.id, shardlift.db"),
        (lambda _good, bad: bad.write_text("hello"), "not a complete Shardlift backup"),
        (lambda _good, bad: bad.mkdir(), "Is a directory"),
        (lambda _good, _bad: None, "No such file"),
    ],
)
def test_restore_rejects_invalid_backup_files(
    books: Shardlift,
    make: Callable[[Path, Path], None],
    words: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert books("backup", str(tmp_path / "good"))[0] == 0
    make(tmp_path / "good", tmp_path / "bad")
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path / "new"))
    code, document, err = books("restore", str(tmp_path / "bad"), "--json")
    assert (code, words in err) == (2, True), err
    assert json.dumps(document)
    assert {path.name for path in tmp_path.glob("new/*")} <= {"serve.lock"}
    assert books("restore", str(tmp_path / "good"))[0] == 0, "the failed restore left no partial state"
