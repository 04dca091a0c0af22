"""Commands to back up and restore the state directory, and to migrate between SQLite and PostgreSQL."""

import os
import shutil
from enum import StrEnum
from pathlib import Path
from typing import IO, Annotated

import typer

from shardlift.cli.connection.session import reject_url_option
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.config.state_dir import PRIVATE_FILE_MODE, impersonate_owner
from shardlift.errors import UsageError
from shardlift.messages.quoting import command
lazy from shardlift.cli.logging_setup import configure_cli_logs, configure_logs
lazy from shardlift.config.settings import load_settings
lazy from shardlift.service.home.backups import copy_to_postgresql, copy_to_sqlite, create_backup, restore_backup

home = typer.Typer(no_args_is_help=True)


class DatabaseKind(StrEnum):
    """A supported database backend."""

    POSTGRESQL = "postgresql"
    SQLITE = "sqlite"


@home.command("copy")
def copy(
    context: typer.Context,
    to: Annotated[
        DatabaseKind, typer.Option(help="Target database type. SHARDLIFT_DATABASE_URL specifies the PostgreSQL side.")
    ],
    as_json: AsJson = False,
) -> None:
    """Move the database to PostgreSQL or back to SQLite, and verify every row. Stop all servers first."""
    reject_url_option(context)
    _log_to_stderr()
    settings = load_settings()
    if to is DatabaseKind.POSTGRESQL:
        rows = copy_to_postgresql(settings)
        following = "keep SHARDLIFT_DATABASE_URL set for all servers and commands"
        old = f"the old file is still in {settings.home}, as shardlift.db.copied-*"
    else:
        rows = copy_to_sqlite(settings)
        following = "unset SHARDLIFT_DATABASE_URL for all servers and commands"
        old = "the old database remains in PostgreSQL, but Shardlift will not use it"
    if as_json:
        print_json({"home": str(settings.home), "database": str(to), "rows": rows})
    print_notice(f"Copied and verified {rows} rows. Next: {following}.\n{old}; you can delete it at any time")


def backup(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="Backup file to create.")],
    as_json: AsJson = False,
) -> None:
    """Back up the database, the master key and the profile to one file. A server may be running."""
    reject_url_option(context)
    _log_to_stderr()
    settings = load_settings()
    if not settings.home.is_dir():
        raise UsageError(
            f"the state directory {settings.home} does not exist",
            remedy="set SHARDLIFT_HOME to the correct state directory",
        )
    with impersonate_owner(settings.home):
        archive, rows = create_backup(settings)
    with archive:
        _write_backup(archive, file)
        size = archive.tell()
    if as_json:
        print_json({"file": str(file), "bytes": size, "rows": rows})
    print_notice(f"{file} includes the master key. Keep it secret: it unlocks all stored keys and credentials")


def restore(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="A file created by `shardlift backup`.")],
    as_json: AsJson = False,
) -> None:
    """Restore a backup into an empty state directory. Running tasks are paused until you resume or abort them."""
    reject_url_option(context)
    _log_to_stderr()
    settings = load_settings()
    try:
        source = file.open("rb")  # open it before the process switches to the state directory's owner
    except OSError as error:
        raise _make_file_error(file, error, "specify a readable file created by `shardlift backup`") from None
    with source:
        restored = restore_backup(settings, source)
    if as_json:
        print_json({"home": str(settings.home), "rows": restored.rows, "paused": list(restored.paused)})
    print_notice(f"Restored {restored.rows} rows into {settings.home}. Now start the server")
    if restored.paused:
        print_notice(
            "these tasks were running when the backup was taken, and are now paused. Check each one against its "
            "cluster, then resume or abort it:\n"
            + "\n".join(command("shardlift task show {}", task_id) for task_id in restored.paused)
        )


def _log_to_stderr() -> None:
    """Keep the warnings of a schema migration out of the JSON output."""
    configure_logs()
    configure_cli_logs()


def _write_backup(archive: IO[bytes], file: Path) -> None:
    """Copy the backup to a new file, which only its owner can read."""
    try:
        with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, PRIVATE_FILE_MODE), "wb") as sink:
            try:
                shutil.copyfileobj(archive, sink)
                sink.flush()
                os.fsync(sink.fileno())
            except OSError:
                os.ftruncate(sink.fileno(), 0)  # a partial file must not be mistaken for a backup
                raise
    except OSError as error:
        raise _make_file_error(
            file, error, "specify a new file in a writable directory with enough free space"
        ) from None


def _make_file_error(file: Path, error: OSError, remedy: str) -> UsageError:
    return UsageError(
        f"Shardlift cannot use {file}: {error.strerror or error}", field="file", value=str(file), remedy=remedy
    )
