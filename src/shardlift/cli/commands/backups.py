"""`shardlift backup`, `restore` and `home copy`: a whole home in one file, or in the other kind of database."""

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
    """A kind of database."""

    POSTGRESQL = "postgresql"
    SQLITE = "sqlite"


@home.command("copy")
def copy(
    context: typer.Context,
    to: Annotated[Kind, typer.Option(help="Where the database goes. SHARDLIFT_DATABASE_URL names the other side.")],
    as_json: AsJson = False,
) -> None:
    """Move the database of this home to PostgreSQL or back, and compare every row. No server may run meanwhile."""
    from shardlift.config.settings import load_settings  # noqa: PLC0415 - as above
    from shardlift.service.home.backups import copy_to_postgresql, copy_to_sqlite  # noqa: PLC0415 - slow to import

    refuse_url(context)
    settings = load_settings()
    if to is Kind.POSTGRESQL:
        rows = copy_to_postgresql(settings)
        following = "keep SHARDLIFT_DATABASE_URL set for each server and each command from now on"
        old = f"the old file is still in {settings.home}, as shardlift.db.copied-*"
    else:
        rows = copy_to_sqlite(settings)
        following = "unset SHARDLIFT_DATABASE_URL for each server and each command now"
        old = "the old database stays in PostgreSQL, and Shardlift refuses to use it"
    if as_json:
        print_json({"home": str(settings.home), "database": str(to), "rows": rows})
    say(f"Shardlift has copied {rows} rows, and all are equal. Next: {following}.\n{old}; delete it when you like")


def backup(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="The new file.")],
    as_json: AsJson = False,
) -> None:
    """Write the database, the master key and the profile of this home into one file. A server may run meanwhile."""
    from shardlift.config.settings import load_settings  # noqa: PLC0415 - as above
    from shardlift.service.home.backups import back_up  # noqa: PLC0415 - slow to import

    refuse_url(context)
    settings = load_settings()
    if not settings.home.is_dir():
        raise UsageError(f"there is no home {settings.home}", remedy="set SHARDLIFT_HOME to the home that you mean")
    with as_owner(settings.home):
        made, rows = back_up(settings)
    with made:
        _write(made, file)
        size = made.tell()
    if as_json:
        print_json({"file": str(file), "bytes": size, "rows": rows})
    say(f"{file} has the master key, too. Keep it secret: with it, anyone can use all keys and logins of this home")


def restore(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="A file that `shardlift backup` has made.")],
    as_json: AsJson = False,
) -> None:
    """Restore a backup into an empty home. Tasks that were running are paused until you resume or abort them."""
    from shardlift.config.settings import load_settings  # noqa: PLC0415 - as above
    from shardlift.service.home.backups import restore  # noqa: PLC0415 - slow to import

    refuse_url(context)
    settings = load_settings()
    try:
        source = file.open("rb")  # now, because this process may continue as the user that owns the home
    except OSError as error:
        raise _unusable(file, error, "name a file that `shardlift backup` has made, and that you can read") from None
    with source:
        restored = restore(settings, source)
    if as_json:
        print_json({"home": str(settings.home), "rows": restored.rows, "paused": list(restored.paused)})
    say(f"{settings.home} has the data of the backup: {restored.rows} rows. Now start the server")
    if restored.paused:
        say(
            "these tasks were running at the time of the backup, and are paused now. Compare each with its cluster,"
            " then resume or abort it:\n"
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
                os.ftruncate(sink.fileno(), 0)  # nobody may take a part for a backup
                raise
    except OSError as error:
        raise _unusable(file, error, "name a new file in a folder that has space and that you can write to") from None


def _unusable(file: Path, error: OSError, remedy: str) -> UsageError:
    return UsageError(
        f"Shardlift cannot use {file}: {error.strerror or error}", field="file", value=str(file), remedy=remedy
    )
