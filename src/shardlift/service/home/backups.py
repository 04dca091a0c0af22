"""Backup and restore of a state directory, and migration between SQLite and PostgreSQL.

A backup is a tar archive that contains the database as a SQLite file, the master key, the state directory ID and the
CLI profile.
"""

from __future__ import annotations

import io
import re
import shutil
import tarfile
from contextlib import AbstractContextManager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import IO, Any

from shardlift.config.home import home_id, no_server, prepare_home, write_file
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.service.opening import import_postgresql
from shardlift.store import sqlite
from shardlift.store.copying import copy_rows, count_rows, hand_over, hold_work
from shardlift.store.encryption import Encryption, key_ids
from shardlift.store.sqlite_schema import is_empty

_DATABASE, _KEY, _ID, _PROFILE = "shardlift.db", "master.key", "home.id", "credentials.toml"
_NEEDED = {_DATABASE, _KEY, _ID}
_TEXT_MAX = 65536


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of restoring a backup.

    `rows`: the number of restored rows.
    `paused`: the IDs of the tasks that were running when the backup was taken.
    """

    rows: int
    paused: tuple[str, ...]


def copy_to_postgresql(settings: Settings) -> int:
    """Copy the SQLite database to PostgreSQL, rename the SQLite file, and return the number of rows."""
    _require_url(settings)
    prepare_home(settings.home)
    _require_database(settings.database_path)
    with no_server(settings.home), sqlite.last_use(settings.database_path) as source, _new(settings) as target:
        rows = copy_rows(source, target)
        hand_over(target, homes=("",), home=home_id(settings.home), site=settings.site)
        return rows


def copy_to_sqlite(settings: Settings) -> int:
    """Copy the PostgreSQL database to SQLite and return the number of rows.

    Afterwards, Shardlift refuses to use the PostgreSQL database.
    """
    _require_url(settings)
    prepare_home(settings.home)
    with (
        no_server(settings.home),
        import_postgresql().last_use(settings.database_url, settings.home) as source,
        sqlite.new_database(settings.database_path) as target,
    ):
        rows = copy_rows(source, target)
        hand_over(target, homes=(home_id(settings.home),), home="")
        return rows


def back_up(settings: Settings) -> tuple[IO[bytes], int]:
    """Create a backup and return it as an open temporary file, with its row count. A server can be running.

    A database from an older version keeps its schema, in the backup too, so that both versions can restore it. Raises
    EncryptionError if the master key does not match the database.
    """
    if not settings.database_url:
        _require_database(settings.database_path)
    with TemporaryDirectory(prefix="shardlift.", dir=settings.home) as folder:
        copy = Path(folder) / _DATABASE
        rows = _copy_older(settings, copy)
        if rows is None:
            with _in_use(settings) as source, sqlite.new_database(copy) as target:
                rows = copy_rows(source, target)
                Encryption(settings.master_key_path).prepare(key_ids(target))
        file = TemporaryFile(dir=settings.home)  # noqa: SIM115  # the caller closes it
        with tarfile.open(fileobj=file, mode="w:") as archive:
            archive.add(copy, _DATABASE)
            _add_text(archive, _KEY, settings.master_key_path.read_text("ascii"))
            _add_text(archive, _ID, home_id(settings.home))
            if settings.credentials_path.exists():
                _add_text(archive, _PROFILE, settings.credentials_path.read_text("utf-8"))
    file.seek(0)
    return file, rows


def _copy_older(settings: Settings, copy: Path) -> int | None:
    """Copy a SQLite database that has an older schema and return its row count. Return None for other databases.

    A second copy is migrated to the current schema, to verify that the backup can be restored.
    """
    if settings.database_url or not sqlite.copy_older(settings.database_path, copy):
        return None
    tried = copy.with_name("tried.db")
    shutil.copyfile(copy, tried)
    with sqlite.transaction(tried, alone=True) as connection:
        Encryption(settings.master_key_path).prepare(key_ids(connection))
        return count_rows(connection)


def restore(settings: Settings, file: IO[bytes]) -> Restored:
    """Restore a backup into an empty SQLite or PostgreSQL database. Existing files are not overwritten.

    All running tasks are paused, because the clusters may have changed since the backup.
    """
    prepare_home(settings.home)
    with no_server(settings.home), TemporaryDirectory(prefix="shardlift.", dir=settings.home) as folder:
        copy = Path(folder) / _DATABASE
        texts = _unpack(file, copy)
        with sqlite.transaction(copy, alone=True) as source, _new(settings) as target:
            rows = copy_rows(source, target)
            # The database is committed last, so that the restore can be repeated after a crash.
            _write_missing(settings.master_key_path, texts[_KEY])
            Encryption(settings.master_key_path).prepare(key_ids(target))
            _write_missing(settings.home / _ID, texts[_ID])
            if _PROFILE in texts:
                _write_missing(settings.credentials_path, texts[_PROFILE])
            home, site = (home_id(settings.home), settings.site) if settings.database_url else ("", "")
            hand_over(target, homes=("", texts[_ID]), home=home, site=site)
            return Restored(rows, hold_work(target, datetime.now(UTC)))


def _write_missing(path: Path, text: str) -> None:
    if not path.exists():
        write_file(path, text)


def _unpack(file: IO[bytes], database: Path) -> dict[str, str]:
    """Extract the backup's database to `database`, and return the contents of its other files.

    Only regular files with the expected names are read, so an archive cannot write anywhere else. Raises UsageError if
    the file is not a backup.
    """
    texts: dict[str, str] = {}
    if not any(file.read(tarfile.BLOCKSIZE)):  # tarfile would mistake zeros for LZMA data and read them all.
        raise _no_backup("it is empty, or starts with zeros")
    file.seek(0)
    try:
        with tarfile.open(fileobj=file, mode="r:*") as archive:
            for member in archive:
                content = archive.extractfile(member) if member.isreg() and not member.issparse() else None
                if content is None or member.name not in {*_NEEDED, _PROFILE}:
                    raise _no_backup(f"it contains {member.name[:100]!r}")
                if member.name == _DATABASE:
                    with database.open("wb") as sink:
                        shutil.copyfileobj(content, sink)
                elif member.size <= _TEXT_MAX:
                    texts[member.name] = content.read().decode()
                else:
                    raise _no_backup(f"its file {member.name} is too large")
    except (tarfile.TarError, UnicodeDecodeError) as error:
        raise _no_backup(str(error)) from None
    missing = _NEEDED - texts.keys() - ({_DATABASE} if database.exists() else set())
    if missing:
        raise _no_backup(f"it is missing {', '.join(sorted(missing))}")
    if not re.fullmatch("[0-9a-f]{32}", texts[_ID]):
        raise _no_backup(f"{_ID} is not a valid state directory ID")
    return texts


def _no_backup(why: str) -> UsageError:
    return UsageError(
        f"the file is not a complete Shardlift backup: {why}", remedy="specify a file created by `shardlift backup`"
    )


def _add_text(archive: tarfile.TarFile, name: str, text: str) -> None:
    about = tarfile.TarInfo(name)
    content = text.encode()
    about.size, about.mode = len(content), 0o600
    archive.addfile(about, io.BytesIO(content))


def _in_use(settings: Settings) -> AbstractContextManager[Any]:
    url = settings.database_url
    return import_postgresql().transaction(url) if url else sqlite.transaction(settings.database_path)


def _new(settings: Settings) -> AbstractContextManager[Any]:
    url = settings.database_url
    return import_postgresql().new_database(url) if url else sqlite.new_database(settings.database_path)


def _require_database(path: Path) -> None:
    if is_empty(path):
        raise UsageError(
            f"this state directory has no database: {path} is missing or empty",
            field="SHARDLIFT_HOME",
            value=str(path.parent),
            remedy="set SHARDLIFT_HOME to the correct state directory",
        )


def _require_url(settings: Settings) -> None:
    if not settings.database_url:
        raise UsageError(
            "SHARDLIFT_DATABASE_URL is not set, so the PostgreSQL database is unknown",
            field="SHARDLIFT_DATABASE_URL",
            value="",
            remedy="set it to the URL of that database, such as postgresql://user:password@db.example.com/shardlift",
        )
