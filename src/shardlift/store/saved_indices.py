"""Encrypted storage for the contents of system indices while they are rebuilt.

Each index is stored in numbered rows, called pages. Page 0 holds the rebuild state, and the other pages hold documents.

These rows can be the only current copy of an index. They are therefore keyed by the engine's cluster UUID, and are kept
even if their job ends or the cluster is removed from Shardlift.
"""

import base64
import json
import zlib
from collections.abc import Sequence
from contextlib import suppress

from sqlalchemy import ColumnElement, and_, delete, insert, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import ShardliftError
from shardlift.model.system_indices import IndexDocument, SavedIndex
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_rows, fetch_value
from shardlift.store.encryption import Encryption, EncryptionError, load_used_key_ids
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease
from shardlift.store.tables import saved_index as table

_STATE_PAGE = 0
_KEY_COLUMNS = (table.c.project_id, table.c.cluster_uuid, table.c.name, table.c.page)


class SavedIndexJournal(Journal):
    """The saved indices of one cluster. Every write requires the cluster lease."""

    def __init__(
        self, database: Database, lease: Lease, encryption: Encryption, project_id: str, cluster_uuid: str
    ) -> None:
        super().__init__(database, lease)
        self._encryption = encryption
        self._cluster_key = (project_id, cluster_uuid)

    async def load_state(self, name: str) -> SavedIndex | None:
        text = await self._load_text(name, _STATE_PAGE)
        return None if text is None else from_json(SavedIndex, text)

    async def save_state(self, saved: SavedIndex) -> None:
        await self._save_text(saved.name, _STATE_PAGE, to_json(saved))

    async def load_page(self, name: str, page: int) -> list[IndexDocument]:
        text = await self._load_text(name, page)
        if text is None:
            raise ShardliftError(
                f"page {page} of the saved documents of {name} is missing from Shardlift's database",
                remedy="restore the index from its snapshot",
            )
        # Up to schema 0034, a page has each source as an object.
        return [
            IndexDocument(key, source if isinstance(source, str) else json.dumps(source), *rest)
            for key, source, *rest in json.loads(text)
        ]

    async def save_page(self, name: str, page: int, documents: Sequence[IndexDocument]) -> None:
        rows = [(document.id, document.source, document.routing, document.version) for document in documents]
        await self._save_text(name, page, json.dumps(rows))

    async def discard(self, name: str) -> None:
        """Delete the state and all documents of an index."""
        await self._write_rows(delete(table).where(_build_primary_key_filter((*self._cluster_key, name))))

    async def _load_text(self, name: str, page: int) -> str | None:
        key = (*self._cluster_key, name, page)
        encrypted = await fetch_value(self._database, select(table.c.encrypted).where(_build_primary_key_filter(key)))
        if encrypted is None:
            return None
        return zlib.decompress(base64.b64decode(self._encryption.decrypt(encrypted, _format_row_label(key)))).decode()

    async def _save_text(self, name: str, page: int, text: str) -> None:
        key = (*self._cluster_key, name, page)
        packed = base64.b64encode(zlib.compress(text.encode())).decode()
        row = {column.name: value for column, value in zip(_KEY_COLUMNS, key, strict=True)}
        # An exclusive transaction, so that a master key rotation cannot miss this row.
        async with self._open_fenced_transaction(exclusive=True) as connection:
            self._encryption.prepare(await connection.run_sync(load_used_key_ids))
            encrypted = self._encryption.encrypt(packed, _format_row_label(key))
            await connection.execute(delete(table).where(_build_primary_key_filter(key)))
            await connection.execute(insert(table).values(**row, cluster_id=self.lease.cluster_id, encrypted=encrypted))


async def list_saved_indices(database: Database, project_id: str) -> list[tuple[str, str]]:
    """Return the cluster UUID and the name of each index in the project whose rebuild is unfinished."""
    states = (table.c.project_id == project_id, table.c.page == _STATE_PAGE)
    rows = await fetch_rows(database, select(table.c.cluster_uuid, table.c.name).where(*states).order_by(table.c.name))
    return [(row.cluster_uuid, row.name) for row in rows]


async def reencrypt_saved_indices(connection: AsyncConnection, encryption: Encryption) -> None:
    """Re-encrypt all pages with the active master key, skipping those whose key is lost."""
    for key in (await connection.execute(select(*_KEY_COLUMNS))).all():
        encrypted = await connection.scalar(select(table.c.encrypted).where(_build_primary_key_filter(key)))
        with suppress(EncryptionError):
            label = _format_row_label(key)
            renewed = encryption.encrypt(encryption.decrypt(str(encrypted), label), label)
            await connection.execute(update(table).where(_build_primary_key_filter(key)).values(encrypted=renewed))


def _build_primary_key_filter(key: Sequence[object]) -> ColumnElement[bool]:
    """Match the rows whose primary key starts with these values."""
    return and_(*(column == value for column, value in zip(_KEY_COLUMNS, key, strict=False)))


def _format_row_label(key: Sequence[object]) -> str:
    return "/".join(("saved_index", *map(str, key)))
