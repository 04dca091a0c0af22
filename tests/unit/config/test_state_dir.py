"""Tests for state directory permissions, and for the errors reported when it is corrupt or incomplete."""

import asyncio
import ctypes
import json
import os
import re
import shutil
import sqlite3
import stat
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.cli.connection.local_server import find_local_server
from shardlift.cli.connection.session import Session
from shardlift.cli.main import run
from shardlift.config.settings import Settings
from shardlift.config.state_dir import create_file_lock, load_state_dir_id, write_private_file
from shardlift.model.requests import Credentials
from shardlift.processes.identity import read_process_start_token
from shardlift.service.home.profile import ensure_first_project, read_credentials, write_credentials
from tests.support import needs
from tests.support.clusters.samples import FailingApplication
from tests.support.fake_hosts.driver_fakes import make_archive

_STATE_DIR_MODE = 0o711 if os.geteuid() == 0 else 0o700
Shardlift = Callable[..., tuple[int, str, str]]


@pytest.fixture
def home(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home / "home"))
    return fast_home / "home"


@pytest.fixture
def shardlift(home: Path, capsys: pytest.CaptureFixture[str]) -> Shardlift:
    """Return a CLI runner for the state directory that asserts there is no traceback or unexpected error."""

    def run_command(*arguments: str) -> tuple[int, str, str]:
        code = run(arguments)
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        assert "unexpected" not in err
        return code, out, err

    return run_command


@pytest.fixture
def usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def get_mode(path: Path) -> int:
    return stat.S_IMODE(path.lstat().st_mode)


def list_exposed_paths(home: Path) -> list[str]:
    """Return the files that other users can open and the directories that they can list or modify."""
    return [
        f"{path} {get_mode(path):o}"
        for path in (home, *home.rglob("*"))
        if get_mode(path) & (0o026 if path.is_dir() else 0o077)
    ]


def make_cluster(shardlift: Shardlift) -> None:
    code, _, err = shardlift("cluster", "create", "books", "--image", "opensearch:3.4.0", "--driver", "sim")
    assert code == 0, err


# ---- Permissions ----


@pytest.mark.slow
@pytest.mark.usefixtures("usual_umask")
def test_new_state_dir_is_inaccessible_to_other_users(shardlift: Shardlift, home: Path) -> None:
    make_cluster(shardlift)
    assert get_mode(home) == _STATE_DIR_MODE
    assert list_exposed_paths(home) == []


@pytest.mark.slow
@pytest.mark.usefixtures("usual_umask")
def test_existing_state_dir_permissions_are_tightened_on_start(shardlift: Shardlift, home: Path) -> None:
    make_cluster(shardlift)
    node = home / "nodes" / "cluster" / "node"
    engine = home / "images" / "engines" / "image"
    for directory in (node / "run", engine / "lib", home / "images" / "cache", home / "jvms", home / "host-commands"):
        directory.mkdir(parents=True)
    for file in ("serve.lock", "nodes/cluster/node/stop.lock", "images/cache/x.lock", "images/added.toml.lock"):
        (home / file).touch()
    for file in (engine / "lib" / "core.jar", home / "home.id.lock", home / "host-commands" / "ssh.log"):
        file.touch()
    for path in (home, *home.rglob("*")):
        if path.name != "master.key":  # its mode is reported rather than corrected; see `test_keys`
            path.chmod(0o755 if path.is_dir() else 0o644)
    assert shardlift("project", "list")[0] == 0
    assert get_mode(home) == _STATE_DIR_MODE
    assert [entry for entry in list_exposed_paths(home) if not entry.startswith(str(engine))] == []
    assert get_mode(engine / "lib" / "core.jar") == 0o644, "engines that run as other users must be able to read it"
    if os.geteuid() == 0:
        assert all(
            get_mode(directory) & 0o011 == 0o011 for directory in (engine.parent, node, node / "run", home / "jvms")
        )


@pytest.mark.slow
def test_shared_directory_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    home.mkdir()
    home.chmod(0o1777)
    assert shardlift("project", "create", "one")[0] == 0
    assert get_mode(home) == 0o1777
    assert [entry for entry in list_exposed_paths(home) if not entry.startswith(f"{home} ")] == []


@pytest.mark.usefixtures("usual_umask")
def test_directory_with_unrelated_files_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    """The state directory can be a shared directory such as /srv."""
    (home / "website").mkdir(parents=True)
    home.chmod(0o755)
    others = [home / name for name in ("serve.py", "daemon.lock", "credentials.html")]
    for file in others:
        file.touch()
    for _ in range(2):
        assert shardlift("project", "create", f"p{_}")[0] == 0
        assert get_mode(home) == 0o755
    unrelated_paths = (home, home / "website", *others)
    assert len(list_exposed_paths(home)) == len(unrelated_paths), "none of Shardlift's files is exposed"
    assert all(get_mode(path) in {0o755, 0o644} for path in unrelated_paths)


def test_hard_linked_archive_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    """`image pull` can hard-link an archive, so changing its mode would also change the user's file."""
    shared = home.parent / "opensearch.zip"
    shared.touch()
    shared.chmod(0o644)
    (home / "images" / "archives").mkdir(parents=True)
    (home / "images" / "archives").chmod(0o755)
    (home / "images" / "archives" / "digest").hardlink_to(shared)
    assert shardlift("project", "list")[0] == 0
    assert get_mode(shared) == 0o644
    assert get_mode(home / "images" / "archives") == 0o700


def test_existing_empty_directory_keeps_its_mode(shardlift: Shardlift, home: Path) -> None:
    home.mkdir()
    home.chmod(0o755)
    assert shardlift("project", "list")[0] == 0
    assert get_mode(home) == 0o755


# ---- Unexpected errors ----


def test_error_log_does_not_follow_symlink(
    fast_home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    victim, directory = fast_home / "victim", fast_home / "tmp"
    victim.write_text("precious")
    directory.mkdir()
    (directory / "shardlift.log").symlink_to(victim)
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setattr("tempfile.tempdir", None)
    for home in (fast_home / "missing", directory):  # the first is not writable; the second has the symlink
        monkeypatch.setenv("SHARDLIFT_HOME", str(home))

        assert run(["image", "list"], Session(FailingApplication(ZeroDivisionError))) == 1
        log_path = re.findall(r"/\S+\.log", capsys.readouterr().err)[0]
        assert "a bug" in Path(log_path).read_text()
        assert get_mode(Path(log_path)) == 0o600
    assert victim.read_text() == "precious"


# ---- Lost database ----


def _delete_database(path: Path) -> None:
    path.unlink()


def _truncate_database(path: Path) -> None:
    path.write_bytes(b"")


def _drop_all_tables(path: Path) -> None:
    path.unlink()
    with sqlite3.connect(path) as database:
        database.execute("CREATE TABLE x (y)")
        database.execute("DROP TABLE x")


def _delete_projects(path: Path) -> None:
    with sqlite3.connect(path) as database:
        for table in ("access_key", "project"):
            database.execute(f"DELETE FROM {table}")


@pytest.mark.parametrize("how", [_delete_database, _truncate_database, _drop_all_tables, _delete_projects])
@pytest.mark.parametrize(
    "command", [("serve", "--port", "0"), ("cluster", "create", "b", "--image", "opensearch:3.4.0")]
)
def test_lost_database_is_not_silently_recreated(
    shardlift: Shardlift, home: Path, how: Callable[[Path], None], command: tuple[str, ...]
) -> None:
    assert shardlift("project", "create", "one")[0] == 0
    original = (home / "credentials.toml").read_bytes()
    how(home / "shardlift.db")
    code, _, err = shardlift(*command)
    assert code == 2
    assert str(home / "shardlift.db") in err
    assert "credentials.toml" in err
    assert f"mv {home} " in err, "the error explains how to start over"
    assert (home / "credentials.toml").read_bytes() == original


@pytest.mark.parametrize(
    "trace", ["credentials.toml", "master.key", "nodes/cluster/node", "sim/x.json", "shardlift.db-wal"]
)
def test_leftover_state_files_indicate_lost_database(shardlift: Shardlift, home: Path, trace: str) -> None:
    (home / trace).parent.mkdir(parents=True)
    (home / trace).write_text("left")
    code, _, err = shardlift("project", "list")
    assert code == 2
    assert trace.partition("/")[0] in err
    assert (home / trace).read_text() == "left"
    assert not (home / "shardlift.db").exists()


@pytest.mark.slow
def test_image_cache_does_not_indicate_lost_database(shardlift: Shardlift, home: Path) -> None:
    (home / "images" / "cache").mkdir(parents=True)
    assert shardlift("project", "list")[0] == 0


# ---- Corrupt state directories ----


def _set_newer_schema_version(home: Path) -> None:
    with sqlite3.connect(home / "shardlift.db") as database:
        database.execute("UPDATE alembic_version SET version_num = '9999'")


def _corrupt_database(home: Path) -> None:
    for path in home.glob("shardlift.db-*"):
        path.unlink()
    (home / "shardlift.db").write_bytes(b"\0garbage" * 4096)


def _truncate_to_first_page(home: Path) -> None:
    """Truncate the database after its first page to simulate an incomplete copy."""
    with sqlite3.connect(home / "shardlift.db") as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    os.truncate(home / "shardlift.db", 4096)


def _replace_database_with_dir(home: Path) -> None:
    for path in home.glob("shardlift.db*"):
        path.unlink()
    (home / "shardlift.db").mkdir()


def _replace_state_dir_with_file(home: Path) -> None:
    shutil.rmtree(home)
    home.write_text("a file")


def _truncate_master_key(home: Path) -> None:
    os.truncate(home / "master.key", 200)


def _corrupt_credentials(home: Path) -> None:
    (home / "credentials.toml").write_bytes(b"\xff\xfe")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "words"),
    [
        (_set_newer_schema_version, "a newer version"),
        (_corrupt_database, "corrupt"),
        (_truncate_to_first_page, "corrupt"),
        (_replace_database_with_dir, "shardlift.db"),
        (_replace_state_dir_with_file, "is not a directory"),
        (_truncate_master_key, "master.key"),
        (_corrupt_credentials, "credentials.toml"),
    ],
)
def test_corrupt_state_dir_error_has_cause_and_remedy(
    shardlift: Shardlift, home: Path, damage: Callable[[Path], None], words: str
) -> None:
    make_cluster(shardlift)
    damage(home)
    # The server does not need a credentials profile.
    serve = () if damage is _corrupt_credentials else (("serve", "--port", "0", "--json"),)
    for command in (("key", "create", "--json"), *serve):
        code, out, err = shardlift(*command)
        assert code in (1, 2), err
        assert words in err
        assert json.loads(out)["remedy"]


@pytest.mark.parametrize("text", [b"\xffimage", b"image = 3", b"image = [3]", b"[[image]]\nid = 1"])
def test_corrupt_image_list_is_reported_and_other_images_are_listed(
    shardlift: Shardlift, home: Path, text: bytes
) -> None:
    (home / "images").mkdir(parents=True)
    (home / "images" / "added.toml").write_bytes(text)
    code, out, err = shardlift("image", "list")
    assert (code, "opensearch:3.4.0" in out) == (0, True)
    assert str(home / "images" / "added.toml") in err


@pytest.mark.slow
def test_corrupt_server_info_file_is_ignored(shardlift: Shardlift, home: Path) -> None:
    assert shardlift("project", "create", "one")[0] == 0
    for text in ("", "[]", "{}", '{"pid": "x"}', "\0"):
        (home / "serve.json").write_text(text)
        assert shardlift("credentials")[0] == 0


def test_process_with_reused_pid_is_not_mistaken_for_server(home: Path) -> None:
    home.mkdir()
    with subprocess.Popen(["sleep", "300"]) as other:
        try:
            for mark in ({}, {"mark": "the-boot:1"}):
                (home / "serve.json").write_text(
                    json.dumps({"pid": other.pid, "address": "http://127.0.0.1:1", "owner_token": "t", **mark})
                )
                assert find_local_server(home) is None
        finally:
            other.kill()


@pytest.mark.slow
def test_root_does_not_follow_symlink_in_other_users_state_dir(home: Path, fast_home: Path) -> None:
    """The symlink points to a valid serve.json file that only root can read."""
    needs.require_root()
    home.mkdir()
    fast_home.chmod(0o755)
    me = {
        "pid": os.getpid(),
        "mark": read_process_start_token(os.getpid()),
        "address": "http://127.0.0.1:1",
        "owner_token": "t",
    }
    write_private_file(fast_home / "secret", json.dumps(me))
    (home / "serve.json").symlink_to(fast_home / "secret")
    assert find_local_server(home) is not None
    os.chown(home, 65534, 65534)
    assert find_local_server(home) is None


@contextmanager
def enforce_file_permissions() -> Iterator[None]:
    """Temporarily drop the capabilities that let root bypass file permissions in this thread."""
    libc = ctypes.CDLL(None)
    header, caps = (ctypes.c_uint32 * 2)(0x20080522), (ctypes.c_uint32 * 6)()  # Linux capabilities version 3
    assert libc.capget(header, caps) == 0
    effective = caps[0]
    caps[0] &= ~0b110  # CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH
    assert libc.capset(header, caps) == 0
    try:
        yield
    finally:
        caps[0] = effective
        assert libc.capset(header, caps) == 0


@pytest.mark.slow
@pytest.mark.parametrize("command", [("project", "list"), ("serve", "--port", "0"), ("image", "add", "{file}")])
def test_unwritable_state_dir_is_reported(
    shardlift: Shardlift, home: Path, fast_home: Path, command: tuple[str, ...], wording
) -> None:
    assert shardlift("project", "list")[0] == 0
    file = make_archive(fast_home / "x.zip")
    home.chmod(0o555)
    try:
        with enforce_file_permissions() if os.geteuid() == 0 else nullcontext():
            code, _, err = shardlift(*(arg.format(file=file) for arg in command))
    finally:
        home.chmod(0o700)
    assert code == 2
    assert f"SHARDLIFT_HOME {home}" in err
    assert err.splitlines()[-1].replace(str(home), "<home>") == wording


# ---- Concurrency ----


@pytest.mark.slow
async def test_concurrent_starts_create_one_default_project(fast_home: Path) -> None:
    settings = Settings(home=fast_home)

    async def start_service(number: int) -> str:
        async with open_home_service(settings) as service:
            await ensure_first_project(service, f"http://127.0.0.1:{number}")
            return read_credentials(settings.credentials_path).project_id

    assert len(set(await asyncio.gather(*(start_service(number) for number in range(1, 7))))) == 1
    async with open_home_service(settings) as service:
        assert [project.name for project in await service.list_projects()] == ["default"]
        profile = read_credentials(settings.credentials_path)
        key = await service.keys.find(profile.ak)
        assert key is not None
        assert (key.sk, key.project_id) == (profile.sk, profile.project_id)


def test_credentials_round_trip_special_characters_in_project_name(fast_home: Path) -> None:
    credentials = Credentials("http://127.0.0.1:1", "p1", 'team \U0001f600 "é" \\', "AK", "sk", "token")
    write_credentials(fast_home / "credentials.toml", credentials)
    assert read_credentials(fast_home / "credentials.toml") == credentials


@pytest.mark.slow
@pytest.mark.parametrize("committed", [False, True])
async def test_interrupted_initialization_completes_on_next_start(fast_home: Path, committed: bool) -> None:
    settings = Settings(home=fast_home)
    staged = fast_home / "credentials.toml.first"

    class Killed(BaseException):
        pass

    def stage_credentials(created: Credentials) -> None:
        write_credentials(staged, created)
        if not committed:
            raise Killed

    async with open_home_service(settings) as service:
        with suppress(Killed):
            await service.keys.create_first_project("default", stage_credentials)
    credentials = read_credentials(staged)
    async with open_home_service(settings) as service:
        await ensure_first_project(service, "http://127.0.0.1:1")
        profile = read_credentials(settings.credentials_path)
        assert (profile.ak == credentials.ak) is committed
        assert await service.keys.find(profile.ak) is not None
        assert len(await service.list_projects()) == 1
    assert not staged.exists()


def test_state_dir_id_is_readable_while_lock_is_held(fast_home: Path) -> None:
    first = load_state_dir_id(fast_home)
    with ThreadPoolExecutor() as other, create_file_lock(fast_home / "home.id.lock"):
        assert other.submit(load_state_dir_id, fast_home).result(timeout=20) == first
