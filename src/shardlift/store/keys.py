"""Storage of access keys and agencies. Secrets are encrypted inside the transaction that writes them.

Master key rotation first adds the new key to the file, then re-encrypts all secrets in one transaction. A new access
key is therefore either stored before that transaction, or encrypted with the new master key.

A read-only key has its own stored format: the SK has a random prefix that the user does not know, and a dash replaces
the first digit of the token's digest. That digit is lost, so the format cannot be migrated.
"""

import hashlib
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Row, delete, func, insert, or_, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import NotFoundError, UsageError
from shardlift.messages.remedy import advise
from shardlift.store.codec import from_row
from shardlift.store.database import Database, fetch_rows, fetch_value, write_rows
from shardlift.store.encryption import Encryption, load_used_key_ids
from shardlift.store.hooks import reencrypt_clusters
from shardlift.store.host_commands import reencrypt_host_commands
from shardlift.store.program_outputs import reencrypt_program_outputs
from shardlift.store.saved_indices import reencrypt_saved_indices
from shardlift.store.snapshot_objects import reencrypt_snapshot_objects
from shardlift.store.store import insert_project
from shardlift.store.tables import access_key, agency, build_project_filter, project

_PROJECT_KEYS_MAX = 50
_PROJECT_AGENCIES_MAX = 100
_KEYS = select(access_key, project.c.name.label("project")).join(project)


@dataclass(frozen=True, slots=True)
class NewSecrets:
    """The secrets of a new key, in plain text."""

    ak: str
    sk: str
    token: str


@dataclass(frozen=True, slots=True)
class KeyRow:
    """A stored access key without its secrets. After a rotation, the old secrets expire at `previous_until`."""

    ak: str
    project_id: str
    project: str
    name: str
    created_at: datetime
    last_used_at: datetime | None
    previous_until: datetime | None
    administrator: bool = False
    viewer: bool = False


@dataclass(frozen=True, slots=True)
class Key:
    """An access key with its secrets.

    After a rotation, the old secret key (`previous_sk`) remains valid until `previous_until`. The old and new secret
    keys each have their own token, so the token's digest identifies which of them a client used.
    """

    ak: str
    project_id: str
    sk: str
    previous_sk: str | None = None
    previous_until: datetime | None = None
    token_sha256: str = ""
    previous_token_sha256: str | None = None
    administrator: bool = False
    viewer: bool = False

    def get_valid_secrets(self, now: datetime) -> tuple[str, ...]:
        """Return the secret keys that are valid at `now`, newest first."""
        overlaps = self.previous_until is not None and now < self.previous_until
        return (self.sk, self.previous_sk) if overlaps and self.previous_sk is not None else (self.sk,)


class KeyStore:
    """Storage for the access keys and agencies of all projects."""

    def __init__(self, database: Database, encryption: Encryption) -> None:
        self.database = database
        self.encryption = encryption

    # Keys

    async def prepare(self) -> None:
        """Load the master key, creating it if there are no secrets yet. Raises EncryptionError if a key is missing."""
        async with self.database.read() as connection:
            self.encryption.prepare(await connection.run_sync(load_used_key_ids))

    async def check(self) -> int:
        """Decrypt every access key to detect a wrong master key at startup. Return the number of access keys."""
        await self.prepare()
        rows = await fetch_rows(self.database, select(access_key))
        for row in rows:
            self._decrypt_key(row)
        return len(rows)

    async def reencrypt(self) -> int:
        """Re-encrypt all secrets with the active master key in one transaction. Return the number of access keys."""
        async with self.database.write() as connection:
            rows = (await connection.execute(select(access_key))).all()
            for row in rows:
                key = self._decrypt_key(row)
                previous = key.previous_sk and self._encrypt_secret(row.ak, key.previous_sk, viewer=row.viewer)
                await connection.execute(
                    update(access_key)
                    .where(access_key.c.ak == row.ak)
                    .values(secret=self._encrypt_secret(row.ak, key.sk, viewer=row.viewer), previous_secret=previous)
                )
            await reencrypt_clusters(connection, self.encryption)
            await reencrypt_host_commands(connection, self.encryption)
            await reencrypt_program_outputs(connection, self.encryption)
            await reencrypt_snapshot_objects(connection, self.encryption)
            await reencrypt_saved_indices(connection, self.encryption)
        return len(rows)

    async def add(
        self,
        project_id: str,
        new: NewSecrets,
        name: str,
        at: datetime,
        *,
        project_name: str | None = None,
        administrator: bool = False,
        viewer: bool = False,
    ) -> str:
        """Write a key, and a new project if `project_name` is set. Returns the project's name."""
        async with self.database.write() as connection:
            self.encryption.prepare(await connection.run_sync(load_used_key_ids))
            if project_name is not None:
                await insert_project(connection, project_id, project_name, at)
            owner = await connection.scalar(select(project.c.name).where(project.c.id == project_id))
            if owner is None:
                raise NotFoundError(
                    f"project {project_id!r} not found",
                    field="project",
                    value=project_id,
                    remedy=advise("`shardlift project list` lists all projects"),
                )
            if await _count_project_rows(connection, access_key, project_id) >= _PROJECT_KEYS_MAX:
                raise UsageError(
                    f"a project can have at most {_PROJECT_KEYS_MAX} keys",
                    field="project",
                    value=owner,
                    remedy=advise("revoke an unused one; `shardlift key list` shows when each key was last used"),
                )
            await self._insert_key(connection, project_id, new, name, at, administrator=administrator, viewer=viewer)
            return str(owner)

    async def add_first_project(
        self, project_id: str, project_name: str, new: NewSecrets, at: datetime, stage: Callable[[], None]
    ) -> bool:
        """Create the first project with an administrator key. Return False if a project already exists.

        `stage` is called just before the commit, while no other process can write.
        """
        async with self.database.write() as connection:
            if await connection.scalar(select(project.c.id).limit(1)) is not None:
                return False
            self.encryption.prepare(await connection.run_sync(load_used_key_ids))
            await insert_project(connection, project_id, project_name, at)
            await self._insert_key(connection, project_id, new, "", at, administrator=True)
            stage()
            return True

    async def _insert_key(
        self,
        connection: AsyncConnection,
        project_id: str,
        new: NewSecrets,
        name: str,
        at: datetime,
        *,
        administrator: bool,
        viewer: bool = False,
    ) -> None:
        await connection.execute(
            insert(access_key).values(
                ak=new.ak,
                project_id=project_id,
                name=name,
                secret=self._encrypt_secret(new.ak, new.sk, viewer=viewer),
                token_sha256=_compute_stored_digest(new.token, viewer=viewer),
                created_at=at,
                administrator=administrator,
                viewer=viewer,
            )
        )

    async def list(self, project_id: str | None) -> tuple[KeyRow, ...]:
        """Return the keys of one project, or of all, oldest first."""
        query = _KEYS.where(*build_project_filter(access_key, project_id)).order_by(access_key.c.created_at)
        return tuple(from_row(KeyRow, row) for row in await fetch_rows(self.database, query))

    async def rotate(self, new: NewSecrets, until: datetime, at: datetime, project_id: str | None) -> KeyRow:
        """Replace the secrets of the access key identified by `new.ak`.

        `until` is the time at which the replaced secrets expire. Secrets left from an earlier rotation expire
        immediately.
        """
        async with self.database.write() as connection:
            self.encryption.prepare(await connection.run_sync(load_used_key_ids))
            row = await _load_key_row(connection, new.ak, project_id)
            overlaps = until > at
            await connection.execute(
                update(access_key)
                .where(access_key.c.ak == new.ak)
                .values(
                    secret=self._encrypt_secret(new.ak, new.sk, viewer=row.viewer),
                    token_sha256=_compute_stored_digest(new.token, viewer=row.viewer),
                    previous_secret=row.secret if overlaps else None,
                    previous_token_sha256=row.token_sha256 if overlaps else None,
                    previous_until=until if overlaps else None,
                )
            )
            return from_row(KeyRow, await _load_key_row(connection, new.ak, project_id))

    async def revoke(self, ak: str, project_id: str | None, *, last: bool) -> KeyRow:
        """Delete the key and its secrets. Deletes a project's last key only if `last` is true."""
        async with self.database.write() as connection:
            row = from_row(KeyRow, await _load_key_row(connection, ak, project_id))
            if not last and await _count_project_rows(connection, access_key, row.project_id) == 1:
                raise UsageError(
                    f"{ak} is the last key of project {row.project}, and its API cannot be used without a key",
                    field="ak",
                    value=ak,
                    remedy="create another key first, or use --last",
                )
            await connection.execute(delete(access_key).where(access_key.c.ak == ak))
            return row

    async def find_project_id(self, ak: str) -> str | None:
        """Return the id of the key's project, or None if there is no such key."""
        return await fetch_value(self.database, select(access_key.c.project_id).where(access_key.c.ak == ak))

    async def find(self, ak: str) -> Key | None:
        """Return the key with its decrypted secrets. Raises EncryptionError if that fails."""
        rows = await fetch_rows(self.database, select(access_key).where(access_key.c.ak == ak))
        return self._decrypt_key(rows[0]) if rows else None

    async def find_by_token(self, token: str, at: datetime) -> tuple[Key, datetime | None] | None:
        """Return the key (without secrets) and expiry time for a token, or None if it is not valid at `at`.

        The expiry time is None if the token does not expire.
        """
        digests = [_compute_stored_digest(token, viewer=viewer) for viewer in (False, True)]
        query = select(access_key).where(
            or_(access_key.c.token_sha256.in_(digests), access_key.c.previous_token_sha256.in_(digests))
        )
        async with self.database.read() as connection:
            row = (await connection.execute(query)).one_or_none()
        if row is None:
            return None
        digest = _compute_stored_digest(token, viewer=row.viewer)
        key = Key(row.ak, row.project_id, "", None, None, digest, None, row.administrator, row.viewer)
        if row.token_sha256 == digest:
            return key, None
        return (key, row.previous_until) if at < row.previous_until else None

    async def update_last_used_time(self, ak: str, at: datetime, every: timedelta) -> None:
        """Update the key's last-used time.

        `every` is the minimum interval between updates.
        """
        stale = or_(access_key.c.last_used_at.is_(None), access_key.c.last_used_at <= at - every)
        await write_rows(self.database, update(access_key).where(access_key.c.ak == ak, stale).values(last_used_at=at))

    async def delete_expired_secrets(self, at: datetime) -> None:
        """Delete the previous secrets of rotated keys once they have expired."""
        cleared = update(access_key).values(previous_secret=None, previous_token_sha256=None, previous_until=None)
        await write_rows(self.database, cleared.where(access_key.c.previous_until <= at))

    def _encrypt_secret(self, ak: str, sk: str, *, viewer: bool) -> str:
        return self.encryption.encrypt(f"{secrets.token_hex(20)} {sk}" if viewer else sk, _format_row_label(ak))

    def _decrypt_secret(self, row: Row[Any], encrypted: str) -> str:
        stored = self.encryption.decrypt(encrypted, _format_row_label(row.ak))
        return stored.rpartition(" ")[2] if row.viewer else stored

    def _decrypt_key(self, row: Row[Any]) -> Key:
        sk = self._decrypt_secret(row, row.secret)
        previous_sk = None if row.previous_secret is None else self._decrypt_secret(row, row.previous_secret)
        return from_row(Key, row, sk=sk, previous_sk=previous_sk)

    # Agencies

    async def add_agency(self, project_id: str, name: str, actions: tuple[str, ...], at: datetime) -> None:
        async with self.database.write() as connection:
            where = (agency.c.project_id == project_id, agency.c.name == name)
            if await connection.scalar(select(agency.c.name).where(*where)) is not None:
                raise UsageError(
                    f"the project already has an agency {name!r}",
                    field="name",
                    value=name,
                    remedy="delete it first, or choose a different name",
                )
            if await _count_project_rows(connection, agency, project_id) >= _PROJECT_AGENCIES_MAX:
                raise UsageError(
                    f"a project can have at most {_PROJECT_AGENCIES_MAX} agencies",
                    field="name",
                    value=name,
                    remedy="delete one that you no longer need",
                )
            await connection.execute(
                insert(agency).values(project_id=project_id, name=name, actions=list(actions), created_at=at)
            )

    async def list_agencies(self, project_id: str) -> dict[str, tuple[tuple[str, ...], datetime]]:
        """Return the actions and creation time of each agency in the project, keyed and sorted by name."""
        query = select(agency).where(agency.c.project_id == project_id).order_by(agency.c.name)
        return {row.name: (tuple(row.actions), row.created_at) for row in await fetch_rows(self.database, query)}

    async def remove_agency(self, project_id: str, name: str) -> None:
        statement = delete(agency).where(agency.c.project_id == project_id, agency.c.name == name)
        if await write_rows(self.database, statement) != 1:
            raise NotFoundError(
                f"agency {name!r} not found",
                field="name",
                value=name,
                remedy=advise("`shardlift agency list` lists all agencies"),
            )


def hash_token(token: str) -> str:
    """Return the digest that is stored instead of the token. Tokens have 256 random bits, so no salt is needed."""
    return hashlib.sha256(token.encode()).hexdigest()


def _compute_stored_digest(token: str, *, viewer: bool) -> str:
    digest = hash_token(token)
    return f"-{digest[1:]}" if viewer else digest


def _format_row_label(ak: str) -> str:
    """Return the associated data that binds an encrypted secret to its access key."""
    return f"access_key/{ak}"


async def _count_project_rows(connection: AsyncConnection, table: Any, project_id: str) -> int:
    query = select(func.count()).select_from(table).where(table.c.project_id == project_id)
    return await connection.scalar(query) or 0


async def _load_key_row(connection: AsyncConnection, ak: str, project_id: str | None) -> Row[Any]:
    query = _KEYS.where(access_key.c.ak == ak, *build_project_filter(access_key, project_id))
    row = (await connection.execute(query)).one_or_none()
    if row is None:
        remedy = advise("`shardlift key list` lists all keys")
        raise NotFoundError(f"key {ak!r} not found", field="ak", value=ak, remedy=remedy)
    return row
