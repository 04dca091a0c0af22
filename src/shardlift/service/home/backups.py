"""Backup and restore of a state directory, and migration between SQLite and PostgreSQL.

A backup is a tar archive that contains the database as a SQLite file, the master key, the state directory ID and the
CLI profile.
"""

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

from shardlift.config.settings import Settings
from shardlift.config.state_dir import hold_server_lock, load_state_dir_id, prepare_state_dir, write_private_file
from shardlift.config.text_files import decode_text
from shardlift.errors import UsageError
from shardlift.messages.remedy import advise
from shardlift.service.startup import import_postgresql
from shardlift.store import sqlite
from shardlift.store.copying import copy_rows, count_rows, pause_restored_tasks, reassign_clusters
from shardlift.store.encryption import Encryption, load_used_key_ids
from shardlift.store.sqlite_schema import is_empty

_DATABASE = "shardlift.db"
_KEY = "master.key"
_ID = "home.id"
_PROFILE = "credentials.toml"
_REQUIRED_FILES = {_DATABASE, _KEY, _ID}
_TEXT_MAX = 65536


@dataclass(frozen=True, slots=True)
class RestoredBackup:
    """The result of restoring a backup.

    `rows`: the number of restored rows.
    `paused`: the IDs of the tasks that were running when the backup was taken.
    """

    rows: int
    paused: tuple[str, ...]


def copy_to_postgresql(settings: Settings) -> int:
    """Copy the SQLite database to PostgreSQL, rename the SQLite file, and return the number of rows."""
    _require_database_url(settings)
    prepare_state_dir(settings.home)
    _require_database(settings.database_path)
    with (
        hold_server_lock(settings.home),
        sqlite.export_and_retire(settings.database_path) as source,
        _create_database(settings) as target,
    ):
        rows = copy_rows(source, target)
        reassign_clusters(target, homes=("",), home=load_state_dir_id(settings.home), site=settings.site)
        return rows


def copy_to_sqlite(settings: Settings) -> int:
    """Copy the PostgreSQL database to SQLite and return the number of rows.

    Afterwards, Shardlift refuses to use the PostgreSQL database.
    """
    _require_database_url(settings)
    prepare_state_dir(settings.home)
    with (
        hold_server_lock(settings.home),
        import_postgresql().export_and_retire(settings.database_url, settings.home) as source,
        sqlite.populate_database(settings.database_path) as target,
    ):
        rows = copy_rows(source, target)
        reassign_clusters(target, homes=(load_state_dir_id(settings.home),), home="")
        return rows


def create_backup(settings: Settings) -> tuple[IO[bytes], int]:
    """Create a backup, and return it as an open temporary file along with its row count.

    This is safe while a server is running. A database from an older Shardlift version is backed up without migrating
    its schema, so that both the older and the current version can restore the backup.

    Raises EncryptionError if the master key does not match the database.
    """
    if not settings.database_url:
        _require_database(settings.database_path)
    with TemporaryDirectory(prefix="shardlift.", dir=settings.home) as directory:
        copy = Path(directory) / _DATABASE
        rows = _copy_outdated_database(settings, copy)
        if rows is None:
            with _open_current_database(settings) as source, sqlite.populate_database(copy) as target:
                rows = copy_rows(source, target)
                Encryption(settings.master_key_path).prepare(load_used_key_ids(target))
        file = TemporaryFile(dir=settings.home)  # noqa: SIM115  # the caller closes it
        with tarfile.open(fileobj=file, mode="w:") as archive:
            archive.add(copy, _DATABASE)
            _add_text_file(archive, _KEY, decode_text(settings.master_key_path.read_bytes(), "replace"))
            _add_text_file(archive, _ID, load_state_dir_id(settings.home))
            if settings.credentials_path.exists():
                _add_text_file(archive, _PROFILE, settings.credentials_path.read_text("utf-8"))
    file.seek(0)
    return file, rows


def _copy_outdated_database(settings: Settings, copy: Path) -> int | None:
    """Copy a SQLite database that has an older schema and return its row count. Return None for other databases.

    A second copy is migrated to the current schema, to verify that the backup can be restored.
    """
    if settings.database_url or not sqlite.copy_if_outdated(settings.database_path, copy):
        return None
    test_copy = copy.with_name("tried.db")
    shutil.copyfile(copy, test_copy)
    with sqlite.open_transaction(test_copy, exclusive=True) as connection:
        Encryption(settings.master_key_path).prepare(load_used_key_ids(connection))
        return count_rows(connection)


def restore_backup(settings: Settings, file: IO[bytes]) -> RestoredBackup:
    """Restore a backup into an empty SQLite or PostgreSQL database. Existing files are not overwritten.

    All running tasks are paused, because the clusters may have changed since the backup.
    """
    prepare_state_dir(settings.home)
    with hold_server_lock(settings.home), TemporaryDirectory(prefix="shardlift.", dir=settings.home) as directory:
        copy = Path(directory) / _DATABASE
        texts = _unpack_backup(file, copy)
        with sqlite.open_transaction(copy, exclusive=True) as source, _create_database(settings) as target:
            rows = copy_rows(source, target)
            # The database is committed last, so that the restore can be repeated after a crash.
            _write_if_missing(settings.master_key_path, texts[_KEY])
            Encryption(settings.master_key_path).prepare(load_used_key_ids(target))
            _write_if_missing(settings.home / _ID, texts[_ID])
            if _PROFILE in texts:
                _write_if_missing(settings.credentials_path, texts[_PROFILE])
            home, site = (load_state_dir_id(settings.home), settings.site) if settings.database_url else ("", "")
            reassign_clusters(target, homes=("", texts[_ID]), home=home, site=site)
            return RestoredBackup(rows, pause_restored_tasks(target, datetime.now(UTC)))


def _write_if_missing(path: Path, text: str) -> None:
    if not path.exists():
        write_private_file(path, text)


def _unpack_backup(file: IO[bytes], database: Path) -> dict[str, str]:
    """Extract the backup's database to `database`, and return the contents of its other files.

    Only regular files with the expected names are read, so an archive cannot write anywhere else. Raises UsageError if
    the file is not a backup.
    """
    texts: dict[str, str] = {}
    if not any(file.read(tarfile.BLOCKSIZE)):  # tarfile would mistake zeros for LZMA data and read them all.
        raise _make_invalid_backup_error("it is empty, or starts with zeros")
    file.seek(0)
    try:
        with tarfile.open(fileobj=file, mode="r:*") as archive:
            for member in archive:
                content = archive.extractfile(member) if member.isreg() and not member.issparse() else None
                if content is None or member.name not in {*_REQUIRED_FILES, _PROFILE}:
                    raise _make_invalid_backup_error(f"it contains {member.name[:100]!r}")
                if member.name == _DATABASE:
                    with database.open("wb") as sink:
                        shutil.copyfileobj(content, sink)
                elif member.size <= _TEXT_MAX:
                    texts[member.name] = content.read().decode()
                else:
                    raise _make_invalid_backup_error(f"its file {member.name} is too large")
    except (tarfile.TarError, UnicodeDecodeError) as error:
        raise _make_invalid_backup_error(str(error)) from None
    missing = _REQUIRED_FILES - texts.keys() - ({_DATABASE} if database.exists() else set())
    if missing:
        raise _make_invalid_backup_error(f"it is missing {', '.join(sorted(missing))}")
    if not re.fullmatch("[0-9a-f]{32}", texts[_ID]):
        raise _make_invalid_backup_error(f"{_ID} is not a valid state directory ID")
    return texts


def _make_invalid_backup_error(reason: str) -> UsageError:
    return UsageError(
        f"the file is not a complete Shardlift backup: {reason}",
        remedy=advise("specify a file created by `shardlift backup`"),
    )


def _add_text_file(archive: tarfile.TarFile, name: str, text: str) -> None:
    info = tarfile.TarInfo(name)
    content = text.encode()
    info.size, info.mode = len(content), 0o600
    archive.addfile(info, io.BytesIO(content))


def _open_current_database(settings: Settings) -> AbstractContextManager[Any]:
    url = settings.database_url
    return import_postgresql().open_transaction(url) if url else sqlite.open_transaction(settings.database_path)


def _create_database(settings: Settings) -> AbstractContextManager[Any]:
    url = settings.database_url
    return import_postgresql().populate_database(url) if url else sqlite.populate_database(settings.database_path)


def _require_database(path: Path) -> None:
    if is_empty(path):
        raise UsageError(
            f"this state directory has no database: {path} is missing or empty",
            field="SHARDLIFT_HOME",
            value=str(path.parent),
            remedy="set SHARDLIFT_HOME to the correct state directory",
        )


def _require_database_url(settings: Settings) -> None:
    if not settings.database_url:
        raise UsageError(
            "SHARDLIFT_DATABASE_URL is not set, so the PostgreSQL database is unknown",
            field="SHARDLIFT_DATABASE_URL",
            value="",
            remedy="set it to the URL of that database, such as postgresql://user:password@db.example.com/shardlift",
        )
