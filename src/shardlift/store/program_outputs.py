"""Encrypted storage of what the owner's programs print: host commands, scripts and traffic hooks.

A program can print any secret that it has read. So its output is kept apart from the task, which every key of the
project can read, and no message quotes it. An output whose master key is lost is omitted.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import structlog
from sqlalchemy import ColumnElement, Row, and_, delete, insert, select, true, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.store.database import Database, StoreError, fetch_rows, fetch_value
from shardlift.store.encryption import Encryption, EncryptionError, load_used_key_ids, parse_key_id
from shardlift.store.tables import program_output as table
from shardlift.store.tables import step

_log = structlog.get_logger(__name__)
_IS_PLAIN = table.c.lines.startswith("[")

Outputs = dict[tuple[str, int], list[str]]
"""The lines of output, by node and sub-step."""


class ProgramOutputStore:
    def __init__(self, database: Database, encryption: Encryption) -> None:
        self._database = database
        self._encryption = encryption

    async def save(self, task_id: str, node: str, order: int, lines: Sequence[str]) -> None:
        """Store the output of the sub-step's current attempt. The task continues if the master key is unusable."""
        attempts = select(step.c.attempts).where(step.c.task_id == task_id, step.c.node == node, step.c.order == order)
        try:
            async with self._database.write() as connection:
                if (attempt := await connection.scalar(attempts)) is None:
                    return
                self._encryption.prepare(await connection.run_sync(load_used_key_ids))
                encrypted = self._encryption.encrypt(json.dumps(lines), _format_label(task_id, node, order))
                await connection.execute(delete(table).where(_build_filter(task_id, node, order)))
                await connection.execute(
                    insert(table).values(task_id=task_id, node=node, order=order, attempt=attempt, lines=encrypted)
                )
        except EncryptionError as error:
            _log.warning("cannot save the output of a program", task=task_id, node=node, error=error.message)

    async def load(self, task_id: str) -> Outputs:
        """Return the output of each sub-step's latest attempt."""
        is_latest = and_(
            step.c.task_id == table.c.task_id,
            step.c.node == table.c.node,
            step.c.order == table.c.order,
            step.c.attempts == table.c.attempt,
        )
        outputs: Outputs = {}
        for row in await fetch_rows(
            self._database, select(table).join(step, is_latest).where(table.c.task_id == task_id)
        ):
            with suppress(EncryptionError):
                outputs[row.node, row.order] = json.loads(_decrypt(self._encryption, row))
        return outputs

    async def encrypt_migrated(self) -> None:
        """Encrypt the outputs that a migration has moved here, because a migration has no master key."""
        if await fetch_value(self._database, select(true()).where(_IS_PLAIN).limit(1)) is None:
            return
        with suppress(EncryptionError, StoreError):  # the next start tries again
            async with self._database.write() as connection:
                self._encryption.prepare(await connection.run_sync(load_used_key_ids))
                await reencrypt_program_outputs(connection, self._encryption)
            await self._database.purge(keep_backups=True)


async def reencrypt_program_outputs(connection: AsyncConnection, encryption: Encryption) -> None:
    """Encrypt all outputs with the active master key, skipping those whose key is lost."""
    for row in (await connection.execute(select(table))).all():
        key = row.task_id, row.node, row.order
        with suppress(EncryptionError):
            lines = encryption.encrypt(_decrypt(encryption, row), _format_label(*key))
            await connection.execute(update(table).where(_build_filter(*key)).values(lines=lines))


def _decrypt(encryption: Encryption, row: Row[*tuple[Any, ...]]) -> str:
    lines: str = row.lines
    if parse_key_id(lines) is None:
        return lines
    return encryption.decrypt(lines, _format_label(row.task_id, row.node, row.order))


def _build_filter(task_id: str, node: str, order: int) -> ColumnElement[bool]:
    return and_(table.c.task_id == task_id, table.c.node == node, table.c.order == order)


def _format_label(task_id: str, node: str, order: int) -> str:
    return f"program_output/{task_id}/{node}/{order:d}"
