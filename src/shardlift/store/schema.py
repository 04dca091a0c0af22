"""Schema creation and migration with Alembic."""

import threading
from pathlib import Path

import structlog
from sqlalchemy import Connection, Engine
lazy from alembic import command
lazy from alembic.config import Config
lazy from alembic.util import CommandError

_MIGRATIONS = Path(__file__).parent / "migrations"
# Alembic keeps global state, so only one thread can use it at a time.
_MIGRATING = threading.Lock()
# The last schema that has manual steps in docs/production.md.
_LAST_REVISION_WITH_STEPS = "0036"
_log = structlog.get_logger(__name__)


class NewerSchemaError(Exception):
    """Raised when the database was written by a newer version of Shardlift."""


def get_latest_revision() -> str:
    """Return the latest schema revision that this version supports."""
    return max(file.name for file in (_MIGRATIONS / "versions").glob("*.py")).partition("_")[0]


def warn_about_development_build(old_revision: str) -> None:
    """Refer to the manual steps for the schema of a migrated database. A new one has no revision."""
    if "" < old_revision <= _LAST_REVISION_WITH_STEPS:
        _log.warning(
            "update_needs_manual_steps",
            reason="the database is from a build that could lose data under default settings",
            remedy=f"follow the steps for schema {old_revision} in `shardlift docs production#steps-for-older-schemas`",
        )


def upgrade(engine: Engine, to: str = "head") -> None:
    """Run pending migrations. The caller must lock out other processes. Raises NewerSchemaError."""
    with engine.connect() as connection:
        upgrade_on_connection(connection, to)


def upgrade_on_connection(connection: Connection, to: str = "head") -> None:
    """Like `upgrade`. If the connection is in a transaction, the caller must commit it."""
    config = Config()
    config.set_main_option("script_location", str(_MIGRATIONS).replace("%", "%%"))
    config.attributes["connection"] = connection
    try:
        with _MIGRATING:
            command.upgrade(config, to)
    except CommandError as error:
        raise NewerSchemaError(str(error)) from None
