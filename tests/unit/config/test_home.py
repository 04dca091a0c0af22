"""Tests for state directory permissions, and for the errors reported when it is corrupt or incomplete."""

from __future__ import annotations

import asyncio
import ctypes
import json
import os
import shutil
import sqlite3
import stat
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

import pytest

from shardlift.cli.connection.home_server import own_server
from shardlift.cli.connection.session import Session
from shardlift.cli.main import run
from shardlift.config.home import file_lock, home_id, write_file
from shardlift.config.settings import Settings
from shardlift.model.requests import Credentials
from shardlift.server.backends import open_home_service
from shardlift.service.home.profile import first_project, read_credentials, write_credentials
from shardlift.system.start_mark import start_mark
from tests.support import needs
from tests.support.clusters.samples import Raises
from tests.support.fake_hosts.driver_fakes import make_archive

_HOME_MODE = 0o711 if os.geteuid() == 0 else 0o700
Shardlift = Callable[..., tuple[int, str, str]]


@pytest.fixture
def home(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home / "home"))
    return fast_home / "home"


@pytest.fixture
def shardlift(home: Path, capsys: pytest.CaptureFixture[str]) -> Shardlift:
    """Return a CLI runner for the state directory that asserts there is no traceback or unexpected error."""

    def call(*arguments: str) -> tuple[int, str, str]:
        code = run(arguments)
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        assert "unexpected" not in err
        return code, out, err

    return call


@pytest.fixture
def usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.lstat().st_mode)


def exposed(home: Path) -> list[str]:
    """Return the files that other users can open and the directories that they can list or modify."""
    return [
        f"{path} {mode(path):o}"
        for path in (home, *home.rglob("*"))
        if mode(path) & (0o026 if path.is_dir() else 0o077)
    ]


def make_cluster(shardlift: Shardlift) -> None:
    code, _, err = shardlift("cluster", "create", "books", "--image", "opensearch:3.4.0", "--driver", "sim")
    assert code == 0, err


# ---- Permissions ----


@pytest.mark.usefixtures("usual_umask")
def test_other_users_cannot_open_any_file_of_a_new_home(shardlift: Shardlift, home: Path) -> None:
    make_cluster(shardlift)
    assert mode(home) == _HOME_MODE
    assert exposed(home) == []


@pytest.mark.usefixtures("usual_umask")
def test_an_older_home_is_closed_at_the_next_start(shardlift: Shardlift, home: Path) -> None:
    make_cluster(shardlift)
    node = home / "nodes" / "cluster" / "node"
    engine = home / "images" / "engines" / "image"
    for folder in (node / "run", engine / "lib", home / "images" / "cache", home / "jvms", home / "host-commands"):
        folder.mkdir(parents=True)
    for file in ("serve.lock", "nodes/cluster/node/stop.lock", "images/cache/x.lock", "images/added.toml.lock"):
        (home / file).touch()
    for file in (engine / "lib" / "core.jar", home / "home.id.lock", home / "host-commands" / "ssh.log"):
        file.touch()
    for path in (home, *home.rglob("*")):
        if path.name != "master.key":  # its mode is reported rather than corrected; see `test_keys`
            path.chmod(0o755 if path.is_dir() else 0o644)
    assert shardlift("project", "list")[0] == 0
    assert mode(home) == _HOME_MODE
    assert [one for one in exposed(home) if not one.startswith(str(engine))] == []
    assert mode(engine / "lib" / "core.jar") == 0o644, "engines of other users read it"
    if os.geteuid() == 0:
        assert all(mode(folder) & 0o011 == 0o011 for folder in (engine.parent, node, node / "run", home / "jvms"))


def test_a_shared_folder_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    home.mkdir()
    home.chmod(0o1777)
    assert shardlift("project", "create", "one")[0] == 0
    assert mode(home) == 0o1777
    assert [one for one in exposed(home) if not one.startswith(f"{home} ")] == []


@pytest.mark.usefixtures("usual_umask")
def test_a_folder_with_other_things_in_it_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    """The state directory can be a shared directory such as /srv."""
    (home / "website").mkdir(parents=True)
    home.chmod(0o755)
    others = [home / name for name in ("serve.py", "daemon.lock", "credentials.html")]
    for file in others:
        file.touch()
    for _ in range(2):
        assert shardlift("project", "create", f"p{_}")[0] == 0
        assert mode(home) == 0o755
    theirs = (home, home / "website", *others)
    assert len(exposed(home)) == len(theirs), "of ours, none"
    assert all(mode(path) in {0o755, 0o644} for path in theirs)


def test_an_archive_with_a_hard_link_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    """`image pull` can hard-link an archive, so changing its mode would also change the user's file."""
    shared = home.parent / "opensearch.zip"
    shared.touch()
    shared.chmod(0o644)
    (home / "images" / "archives").mkdir(parents=True)
    (home / "images" / "archives").chmod(0o755)
    (home / "images" / "archives" / "digest").hardlink_to(shared)
    assert shardlift("project", "list")[0] == 0
    assert mode(shared) == 0o644
    assert mode(home / "images" / "archives") == 0o700


def test_an_existing_empty_folder_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    home.mkdir()
    home.chmod(0o755)
    assert shardlift("project", "list")[0] == 0
    assert mode(home) == 0o755


# ---- Unexpected errors ----


def test_the_log_of_an_unexpected_error_follows_no_link(
    fast_home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    victim, folder = fast_home / "victim", fast_home / "tmp"
    victim.write_text("precious")
    folder.mkdir()
    (folder / "shardlift.log").symlink_to(victim)
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setattr("tempfile.tempdir", None)
    for home in (fast_home / "missing", folder):  # the first is not writable; the second has the symlink
        monkeypatch.setenv("SHARDLIFT_HOME", str(home))

        assert run(["image", "list"], Session(Raises(ZeroDivisionError))) == 1
        named = capsys.readouterr().err.partition("; see ")[2].partition(" for details")[0]
        assert "a bug" in Path(named).read_text()
        assert mode(Path(named)) == 0o600
    assert victim.read_text() == "precious"


# ---- Lost database ----


def _remove(path: Path) -> None:
    path.unlink()


def _empty(path: Path) -> None:
    path.write_bytes(b"")


def _drop_all(path: Path) -> None:
    path.unlink()
    with sqlite3.connect(path) as database:
        database.execute("CREATE TABLE x (y)")
        database.execute("DROP TABLE x")


def _forget_projects(path: Path) -> None:
    with sqlite3.connect(path) as database:
        for table in ("access_key", "project"):
            database.execute(f"DELETE FROM {table}")


@pytest.mark.parametrize("how", [_remove, _empty, _drop_all, _forget_projects])
@pytest.mark.parametrize(
    "command", [("serve", "--port", "0"), ("cluster", "create", "b", "--image", "opensearch:3.4.0")]
)
def test_a_lost_database_is_no_new_home(
    shardlift: Shardlift, home: Path, how: Callable[[Path], None], command: tuple[str, ...]
) -> None:
    assert shardlift("project", "create", "one")[0] == 0
    kept = (home / "credentials.toml").read_bytes()
    how(home / "shardlift.db")
    code, _, err = shardlift(*command)
    assert code == 2
    assert str(home / "shardlift.db") in err
    assert "credentials.toml" in err
    assert f"mv {home} " in err, "how to begin anew"
    assert (home / "credentials.toml").read_bytes() == kept


@pytest.mark.parametrize(
    "trace", ["credentials.toml", "master.key", "nodes/cluster/node", "sim/x.json", "shardlift.db-wal"]
)
def test_any_trace_of_a_database_counts(shardlift: Shardlift, home: Path, trace: str) -> None:
    (home / trace).parent.mkdir(parents=True)
    (home / trace).write_text("left")
    code, _, err = shardlift("project", "list")
    assert code == 2
    assert trace.partition("/")[0] in err
    assert (home / trace).read_text() == "left"
    assert not (home / "shardlift.db").exists()


def test_images_are_no_trace_of_a_database(shardlift: Shardlift, home: Path) -> None:
    (home / "images" / "cache").mkdir(parents=True)
    assert shardlift("project", "list")[0] == 0


# ---- Corrupt state directories ----


def _newer(home: Path) -> None:
    with sqlite3.connect(home / "shardlift.db") as database:
        database.execute("UPDATE alembic_version SET version_num = '9999'")


def _garbage(home: Path) -> None:
    for path in home.glob("shardlift.db-*"):
        path.unlink()
    (home / "shardlift.db").write_bytes(b"\0garbage" * 4096)


def _torn(home: Path) -> None:
    """Truncate the database after its first page to simulate an incomplete copy."""
    with sqlite3.connect(home / "shardlift.db") as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    os.truncate(home / "shardlift.db", 4096)


def _folder(home: Path) -> None:
    for path in home.glob("shardlift.db*"):
        path.unlink()
    (home / "shardlift.db").mkdir()


def _file(home: Path) -> None:
    shutil.rmtree(home)
    home.write_text("a file")


def _short_key(home: Path) -> None:
    os.truncate(home / "master.key", 200)


def _credentials(home: Path) -> None:
    (home / "credentials.toml").write_bytes(b"\xff\xfe")


@pytest.mark.parametrize(
    ("damage", "words"),
    [
        (_newer, "a newer version"),
        (_garbage, "corrupt"),
        (_torn, "corrupt"),
        (_folder, "shardlift.db"),
        (_file, "is not a directory"),
        (_short_key, "master.key"),
        (_credentials, "credentials.toml"),
    ],
)
def test_a_damaged_home_says_what_is_wrong_and_what_to_do(
    shardlift: Shardlift, home: Path, damage: Callable[[Path], None], words: str
) -> None:
    make_cluster(shardlift)
    damage(home)
    # The server does not need a credentials profile.
    serve = () if damage is _credentials else (("serve", "--port", "0", "--json"),)
    for command in (("key", "create", "--json"), *serve):
        code, out, err = shardlift(*command)
        assert code in (1, 2), err
        assert words in err
        assert json.loads(out)["remedy"]


@pytest.mark.parametrize("text", [b"\xffimage", b"image = 3", b"image = [3]", b"[[image]]\nid = 1"])
def test_a_damaged_list_of_images_is_named_and_hides_no_other_image(
    shardlift: Shardlift, home: Path, text: bytes
) -> None:
    (home / "images").mkdir(parents=True)
    (home / "images" / "added.toml").write_bytes(text)
    code, out, err = shardlift("image", "list")
    assert (code, "opensearch:3.4.0" in out) == (0, True)
    assert str(home / "images" / "added.toml") in err


def test_a_damaged_note_of_a_server_is_no_server(shardlift: Shardlift, home: Path) -> None:
    assert shardlift("project", "create", "one")[0] == 0
    for text in ("", "[]", "{}", '{"pid": "x"}', "\0"):
        (home / "serve.json").write_text(text)
        assert shardlift("credentials")[0] == 0


def test_a_process_that_got_the_id_of_a_killed_server_is_no_server(home: Path) -> None:
    home.mkdir()
    with subprocess.Popen(["sleep", "300"]) as other:
        try:
            for mark in ({}, {"mark": "the-boot:1"}):
                (home / "serve.json").write_text(
                    json.dumps({"pid": other.pid, "address": "http://127.0.0.1:1", "owner_token": "t", **mark})
                )
                assert own_server(home) is None
        finally:
            other.kill()


def test_root_follows_no_link_in_the_home_of_another_user(home: Path, fast_home: Path) -> None:
    """The symlink points to a valid serve.json file that only root can read."""
    needs.root()
    home.mkdir()
    fast_home.chmod(0o755)
    me = {"pid": os.getpid(), "mark": start_mark(os.getpid()), "address": "http://127.0.0.1:1", "owner_token": "t"}
    write_file(fast_home / "secret", json.dumps(me))
    (home / "serve.json").symlink_to(fast_home / "secret")
    assert own_server(home) is not None
    os.chown(home, 65534, 65534)
    assert own_server(home) is None


@contextmanager
def modes_stop_root() -> Iterator[None]:
    """Temporarily drop the capabilities that let root bypass file permissions in this thread."""
    libc = ctypes.CDLL(None)
    header, rights = (ctypes.c_uint32 * 2)(0x20080522), (ctypes.c_uint32 * 6)()  # Linux capabilities version 3
    assert libc.capget(header, rights) == 0
    effective = rights[0]
    rights[0] &= ~0b110  # CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH
    assert libc.capset(header, rights) == 0
    try:
        yield
    finally:
        rights[0] = effective
        assert libc.capset(header, rights) == 0


@pytest.mark.parametrize("command", [("project", "list"), ("serve", "--port", "0"), ("image", "add", "{file}")])
def test_a_home_that_cannot_be_written_is_named(
    shardlift: Shardlift, home: Path, fast_home: Path, command: tuple[str, ...]
) -> None:
    assert shardlift("project", "list")[0] == 0
    file = make_archive(fast_home / "x.zip")
    home.chmod(0o555)
    try:
        with modes_stop_root() if os.geteuid() == 0 else nullcontext():
            code, _, err = shardlift(*(word.format(file=file) for word in command))
    finally:
        home.chmod(0o700)
    assert code == 2
    assert f"cannot use SHARDLIFT_HOME {home}" in err
    assert "remedy: run the command as the owner" in err


# ---- Concurrency ----


async def test_many_at_once_make_one_first_project(fast_home: Path) -> None:
    settings = Settings(home=fast_home)

    async def begin(number: int) -> str:
        async with open_home_service(settings) as service:
            await first_project(service, f"http://127.0.0.1:{number}")
            return read_credentials(settings.credentials_path).project_id

    assert len(set(await asyncio.gather(*(begin(number) for number in range(1, 7))))) == 1
    async with open_home_service(settings) as service:
        assert [project.name for project in await service.projects()] == ["default"]
        profile = read_credentials(settings.credentials_path)
        key = await service.keys.find(profile.ak)
        assert key is not None
        assert (key.sk, key.project_id) == (profile.sk, profile.project_id)


def test_a_project_may_have_any_name(fast_home: Path) -> None:
    made = Credentials("http://127.0.0.1:1", "p1", 'team \U0001f600 "é" \\', "AK", "sk", "token")
    write_credentials(fast_home / "credentials.toml", made)
    assert read_credentials(fast_home / "credentials.toml") == made


@pytest.mark.parametrize("committed", [False, True])
async def test_a_first_start_that_was_killed_is_finished_by_the_next(fast_home: Path, committed: bool) -> None:
    settings = Settings(home=fast_home)
    staged = fast_home / "credentials.toml.first"

    class Killed(BaseException):
        pass

    def stage(made: Credentials) -> None:
        write_credentials(staged, made)
        if not committed:
            raise Killed

    async with open_home_service(settings) as service:
        with suppress(Killed):
            await service.keys.create_first_project("default", stage)
    made = read_credentials(staged)
    async with open_home_service(settings) as service:
        await first_project(service, "http://127.0.0.1:1")
        profile = read_credentials(settings.credentials_path)
        assert (profile.ak == made.ak) is committed
        assert await service.keys.find(profile.ak) is not None
        assert len(await service.projects()) == 1
    assert not staged.exists()


def test_a_frozen_process_keeps_nobody_from_the_id_of_the_home(fast_home: Path) -> None:
    first = home_id(fast_home)
    with ThreadPoolExecutor() as other, file_lock(fast_home / "home.id.lock"):
        assert other.submit(home_id, fast_home).result(timeout=20) == first
