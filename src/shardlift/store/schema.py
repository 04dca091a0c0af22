"""Schema creation and migration with Alembic."""

from __future__ import annotations

import threading
from pathlib import Path

from sqlalchemy import Engine

_MIGRATIONS = Path(__file__).parent / "migrations"
# Alembic keeps global state, so only one thread can use it at a time.
_MIGRATING = threading.Lock()


class NewerSchemaError(Exception):
    """Raised when the database was written by a newer version of Shardlift."""


def get_latest_revision() -> str:
    """Return the latest schema revision that this version supports."""
    return max(file.name for file in (_MIGRATIONS / "versions").glob("*.py")).partition("_")[0]


def upgrade(engine: Engine, to: str = "head") -> None:
    """Run pending migrations. The caller must lock out other processes. Raises NewerSchemaError."""
    from alembic import command  # noqa: PLC0415 - slow to import, and most processes find a current schema
    from alembic.config import Config  # noqa: PLC0415
    from alembic.util import CommandError  # noqa: PLC0415

    config = Config()
    config.set_main_option("script_location", str(_MIGRATIONS).replace("%", "%%"))
    try:
        with _MIGRATING, engine.connect() as connection:
            config.attributes["connection"] = connection
            command.upgrade(config, to)
    except CommandError as error:
        raise NewerSchemaError(str(error)) from None
