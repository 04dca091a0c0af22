"""Creation, listing, rotation, revocation and lookup of access keys."""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import uuid
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Generic, TypeVar

import structlog

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.errors import ShardliftError, UsageError
from shardlift.model.requests import Credentials
from shardlift.store.encryption import EncryptionError
from shardlift.store.keys import Key, KeyRow, KeyStore, NewSecrets
from shardlift.system.cache import Cache
from shardlift.system.clock import Clock

OVERLAP_MAX_S = 30 * 24 * 3600
OVERLAP_DEFAULT_S = 24 * 3600
_NAME_MAX = 64
_CACHED_MAX = 1024
_CACHED_S = 300.0
_USED_EVERY = timedelta(minutes=1)

_log = structlog.get_logger(__name__)
T = TypeVar("T")


class _Cache(Generic[T]):
    """A cache whose entries expire after 300 seconds, or when any process commits to the database.

    Revoking a key therefore takes effect as quickly as without a cache. Between commits, a request needs neither a
    transaction nor decryption.
    """

    def __init__(self) -> None:
        self._kept: Cache[str, tuple[T, int, float]] = Cache(_CACHED_MAX)

    def get(self, name: str, mark: int, now_s: float) -> T | None:
        value, at_mark, until_s = self._kept.get(name) or (None, mark, now_s)
        return value if mark == at_mark and now_s < until_s else None

    def put(self, name: str, value: T, mark: int, now_s: float) -> None:
        self._kept.put(name, (value, mark, now_s + _CACHED_S))


@guarded
class Keys:
    """Service for managing the access keys of all projects."""

    def __init__(self, store: KeyStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._found: _Cache[Key] = _Cache()
        self._tokens: _Cache[tuple[Key, datetime | None]] = _Cache()
        self._used: Cache[str, float] = Cache(_CACHED_MAX)
        self._writing: set[asyncio.Task[None]] = set()

    @needs(Right.MANAGE_MASTER_KEY)
    async def check(self) -> int:
        """Verify that the master key can decrypt every secret, and return the number of secrets.

        The server calls this at startup. Raises EncryptionError with a remedy.
        """
        await self._store.forget_expired(self._clock.now())
        return await self._store.check()

    @needs(Right.MANAGE_PROJECTS)
    async def create_project(self, name: str) -> Credentials:
        """Atomically create a project and its first access key."""
        project_id, new = uuid.uuid4().hex, _new_secrets()
        note("project.create", project_id=project_id, subject=name)
        await self._store.add(project_id, new, "", self._clock.now(), project_name=name)
        return _credentials(project_id, name, new)

    @needs(Right.MANAGE_PROJECTS)
    async def create_first_project(self, name: str, stage: Callable[[Credentials], None]) -> None:
        """Create a project and its first access key, unless any project already exists.

        `stage` is called with the credentials inside the transaction, before the commit.
        """
        project_id, new = uuid.uuid4().hex, _new_secrets()
        made = _credentials(project_id, name, new)
        if await self._store.add_first(project_id, name, new, self._clock.now(), lambda: stage(made)):
            note("project.create", project_id=project_id, subject=name)

    @needs(Right.MANAGE_PROJECTS)
    async def create(
        self, project_id: str, name: str = "", *, administrator: bool = False, viewer: bool = False
    ) -> Credentials:
        """Create an additional access key for a project, read-only if `viewer` is set.

        This is the only time that the key's secrets are returned.
        """
        if administrator and viewer:
            raise UsageError(
                "a read-only key cannot be an administrator key",
                field="viewer",
                value=viewer,
                remedy="omit `viewer` or `administrator`",
            )
        if len(name) > _NAME_MAX or not name.isprintable():
            raise UsageError(
                f"a key name can have at most {_NAME_MAX} printable characters",
                field="name",
                value=name,
                remedy="choose a different name",
            )
        return await self._add(project_id, _new_secrets(), name, administrator=administrator, viewer=viewer)

    @needs(Right.INTERNAL)
    async def add(self, project_id: str, ak: str, sk: str, token: str) -> Credentials:
        """Add an access key with the given secrets. Only for emulators and tests, whose keys are public."""
        return await self._add(project_id, NewSecrets(ak, sk, token), "")

    async def _add(
        self, project_id: str, new: NewSecrets, name: str, *, administrator: bool = False, viewer: bool = False
    ) -> Credentials:
        note("key.create", project_id=project_id, subject=new.ak)
        now = self._clock.now()
        project = await self._store.add(project_id, new, name, now, administrator=administrator, viewer=viewer)
        return _credentials(project_id, project, new)

    @needs(Right.READ)
    async def list(self, project_id: str | None = None) -> tuple[KeyRow, ...]:
        """Return the keys without secrets, oldest first."""
        now = self._clock.now()
        return tuple(_without_past(row, now) for row in await self._store.list(project_id))

    @needs(Right.MANAGE_PROJECTS)
    async def rotate(self, ak: str, overlap_s: int = OVERLAP_DEFAULT_S, project_id: str | None = None) -> Credentials:
        """Generate new secrets for a key. The old ones stay valid for `overlap_s` seconds, up to 30 days."""
        if not 0 <= overlap_s <= OVERLAP_MAX_S:
            raise UsageError(
                f"the old secret can stay valid for 0 to {OVERLAP_MAX_S} seconds",
                field="overlap_s",
                value=overlap_s,
                remedy="specify a shorter overlap, and rotate when you can distribute the new secret within that time",
            )
        fresh, ak = _new_secrets(), await self._as_stored(ak)
        new = NewSecrets(ak, fresh.sk, fresh.token)
        note("key.rotate", project_id=project_id or await self._store.owner(ak), subject=ak)
        now = self._clock.now()
        row = await self._store.rotate(new, now + timedelta(seconds=overlap_s), now, project_id)
        return _credentials(row.project_id, row.project, new)

    @needs(Right.MANAGE_PROJECTS)
    async def revoke(self, ak: str, project_id: str | None = None, *, last: bool = False) -> KeyRow:
        """Revoke a key immediately. Raises UsageError for a project's last key unless `last` is set."""
        ak = await self._as_stored(ak)
        note("key.revoke", project_id=project_id or await self._store.owner(ak), subject=ak)
        return await self._store.revoke(ak, project_id, last=last)

    async def _as_stored(self, ak: str) -> str:
        """Convert an access key to uppercase if only that spelling exists in the database.

        Generated access keys are uppercase, but user-chosen ones may contain lowercase letters.
        """
        mistyped = ak != ak.upper() and not await self._store.owner(ak) and await self._store.owner(ak.upper())
        return ak.upper() if mistyped else ak

    @needs(Right.MANAGE_MASTER_KEY)
    async def rotate_master(self) -> tuple[str, str, int]:
        """Generate a new master key and re-encrypt every secret with it.

        Returns (old ID, new ID, number of keys). A running server picks up the new key automatically.
        """
        note("masterkey.rotate")
        encryption = self._store.encryption
        await self._store.prepare()
        # Do not block on the lock: it may be held by another request in this server, which could not make progress
        # meanwhile.
        with encryption.lock(timeout_s=0):
            old, new = encryption.begin_rotation()
            count = await self._store.reencrypt()
            encryption.end_rotation()
        self._found = _Cache()
        await self._store.database.purge()
        return old, new, count

    @needs(Right.MANAGE_MASTER_KEY)
    def master_ids(self) -> tuple[str, ...]:
        """Return the IDs of the master keys in the key file, starting with the one used for encryption."""
        return self._store.encryption.key_ids()

    # Key lookup for authentication

    @needs(Right.SIGN_IN)
    async def find(self, ak: str, *, fresh: bool = False) -> Key | None:
        """Look up an access key, including its secrets. Pass `fresh` to bypass the cache.

        If the secret cannot be decrypted, log an error and return None.
        """
        mark, now_s = self._store.database.mark(), self._clock.elapsed_s()
        known = None if fresh else self._found.get(ak, mark, now_s)
        if known is None:
            try:
                known = await self._store.find(ak)
            except EncryptionError as error:
                _log.error("key_unusable", ak=ak, error=error.message, remedy=error.remedy)
            if known is None:
                return None
            self._found.put(ak, known, mark, now_s)
        return known

    @needs(Right.SIGN_IN)
    async def find_token(self, token: str) -> Key | None:
        """Return the key that a token belongs to, without its secret, or None if the token is invalid."""
        digest = hashlib.sha256(token.encode()).hexdigest()
        mark, now_s, now = self._store.database.mark(), self._clock.elapsed_s(), self._clock.now()
        known = self._tokens.get(digest, mark, now_s)
        if known is None:
            known = await self._store.find_token(token, now)
            if known is None:
                return None
            self._tokens.put(digest, known, mark, now_s)
        key, until = known
        return key if until is None or now < until else None

    @needs(Right.SIGN_IN)
    def used(self, ak: str) -> None:
        """Update a key's last-used time in the background, at most once a minute."""
        now_s = self._clock.elapsed_s()
        noted_s = self._used.get(ak)
        if noted_s is not None and now_s - noted_s < _USED_EVERY.total_seconds():
            return
        self._used.put(ak, now_s)
        writing = asyncio.create_task(self._write_used(ak))
        self._writing.add(writing)
        writing.add_done_callback(self._writing.discard)

    @needs(Right.INTERNAL)
    async def flush(self) -> None:
        """Wait until all pending last-used times have been written."""
        await asyncio.gather(*self._writing)

    async def _write_used(self, ak: str) -> None:
        try:
            await self._store.used(ak, self._clock.now(), _USED_EVERY)
        except ShardliftError as error:
            # This only leaves `last_used_at` stale, so it must not fail a request.
            _log.warning("last_use_not_noted", error=error.message)


def _new_secrets() -> NewSecrets:
    return NewSecrets(secrets.token_hex(10).upper(), secrets.token_hex(20), secrets.token_urlsafe(32))


def _credentials(project_id: str, project: str, new: NewSecrets) -> Credentials:
    return Credentials(url="", project_id=project_id, project=project, ak=new.ak, sk=new.sk, token=new.token)


def _without_past(row: KeyRow, now: datetime) -> KeyRow:
    over = row.previous_until is not None and row.previous_until <= now
    return replace(row, previous_until=None) if over else row
