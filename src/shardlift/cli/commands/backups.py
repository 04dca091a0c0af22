"""Commands to back up and restore the state directory, and to migrate between SQLite and PostgreSQL."""

from __future__ import annotations

import os
import shutil
from enum import StrEnum
from pathlib import Path
from typing import IO, Annotated

import typer

from shardlift.cli.connection.session import refuse_url
from shardlift.cli.display.output import AsJson, print_json, say
from shardlift.config.home import PRIVATE_FILE, as_owner
from shardlift.errors import UsageError
from shardlift.text.printed import command

home = typer.Typer(no_args_is_help=True)


class Kind(StrEnum):
    """A supported database backend."""

    POSTGRESQL = "postgresql"
    SQLITE = "sqlite"


@home.command("copy")
def copy(
    context: typer.Context,
    to: Annotated[
        Kind, typer.Option(help="Target database type. SHARDLIFT_DATABASE_URL specifies the PostgreSQL side.")
    ],
    as_json: AsJson = False,
) -> None:
    """Move the database to PostgreSQL or back to SQLite, and verify every row. Stop all servers first."""
    from shardlift.config.settings import load_settings  # noqa: PLC0415 - slow to import
    from shardlift.service.home.backups import copy_to_postgresql, copy_to_sqlite  # noqa: PLC0415 - slow to import

    refuse_url(context)
    settings = load_settings()
    if to is Kind.POSTGRESQL:
        rows = copy_to_postgresql(settings)
        following = "keep SHARDLIFT_DATABASE_URL set for all servers and commands"
        old = f"the old file is still in {settings.home}, as shardlift.db.copied-*"
    else:
        rows = copy_to_sqlite(settings)
        following = "unset SHARDLIFT_DATABASE_URL for all servers and commands"
        old = "the old database remains in PostgreSQL, but Shardlift will not use it"
    if as_json:
        print_json({"home": str(settings.home), "database": str(to), "rows": rows})
    say(f"Copied and verified {rows} rows. Next: {following}.\n{old}; you can delete it at any time")


def backup(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="Backup file to create.")],
    as_json: AsJson = False,
) -> None:
    """Back up the database, the master key and the profile to one file. A server may be running."""
    from shardlift.config.settings import load_settings  # noqa: PLC0415 - slow to import
    from shardlift.service.home.backups import back_up  # noqa: PLC0415 - slow to import

    refuse_url(context)
    settings = load_settings()
    if not settings.home.is_dir():
        raise UsageError(
            f"the state directory {settings.home} does not exist",
            remedy="set SHARDLIFT_HOME to the correct state directory",
        )
    with as_owner(settings.home):
        made, rows = back_up(settings)
    with made:
        _write(made, file)
        size = made.tell()
    if as_json:
        print_json({"file": str(file), "bytes": size, "rows": rows})
    say(f"{file} includes the master key. Keep it secret: it unlocks all stored keys and credentials")


def restore(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="A file created by `shardlift backup`.")],
    as_json: AsJson = False,
) -> None:
    """Restore a backup into an empty state directory. Running tasks are paused until you resume or abort them."""
    from shardlift.config.settings import load_settings  # noqa: PLC0415 - slow to import
    from shardlift.service.home.backups import restore  # noqa: PLC0415 - slow to import

    refuse_url(context)
    settings = load_settings()
    try:
        source = file.open("rb")  # open it before the process switches to the state directory's owner
    except OSError as error:
        raise _unusable(file, error, "specify a readable file created by `shardlift backup`") from None
    with source:
        restored = restore(settings, source)
    if as_json:
        print_json({"home": str(settings.home), "rows": restored.rows, "paused": list(restored.paused)})
    say(f"Restored {restored.rows} rows into {settings.home}. Now start the server")
    if restored.paused:
        say(
            "these tasks were running when the backup was taken, and are now paused. Check each one against its "
            "cluster, then resume or abort it:\n"
            + "\n".join(command("shardlift task show {}", task_id) for task_id in restored.paused)
        )


def _write(made: IO[bytes], file: Path) -> None:
    """Copy the backup to a new file, which only its owner can read."""
    try:
        with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, PRIVATE_FILE), "wb") as sink:
            try:
                shutil.copyfileobj(made, sink)
                sink.flush()
                os.fsync(sink.fileno())
            except OSError:
                os.ftruncate(sink.fileno(), 0)  # a partial file must not be mistaken for a backup
                raise
    except OSError as error:
        raise _unusable(file, error, "specify a new file in a writable directory with enough free space") from None


def _unusable(file: Path, error: OSError, remedy: str) -> UsageError:
    return UsageError(
        f"Shardlift cannot use {file}: {error.strerror or error}", field="file", value=str(file), remedy=remedy
    )
