"""Creation, listing, rotation, revocation and lookup of access keys."""

import asyncio
import hashlib
import secrets
import uuid
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta

import structlog

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.cache import Cache
from shardlift.errors import ShardliftError, UsageError, report_completed
from shardlift.model.requests import Credentials
from shardlift.store.encryption import EncryptionError
from shardlift.store.keys import Key, KeyRow, KeyStore, NewSecrets
from shardlift.timing.clock import Clock

OVERLAP_MAX_S = 30 * 24 * 3600
OVERLAP_DEFAULT_S = 24 * 3600
_NAME_MAX = 64
_CACHE_SIZE = 1024
_CACHE_TTL_S = 300.0
_LAST_USED_INTERVAL = timedelta(minutes=1)

_log = structlog.get_logger(__name__)


class _Cache[T]:
    """A cache whose entries expire after 300 seconds, or when any process commits to the database.

    Revoking an access key is a commit, so the cache never delays a revocation. A cache hit saves a database transaction
    and a decryption.
    """

    def __init__(self) -> None:
        self._entries: Cache[str, tuple[T, int, float]] = Cache(_CACHE_SIZE)

    def get(self, name: str, mark: int, now_s: float) -> T | None:
        value, at_mark, until_s = self._entries.get(name) or (None, mark, now_s)
        return value if mark == at_mark and now_s < until_s else None

    def put(self, name: str, value: T, mark: int, now_s: float) -> None:
        self._entries.put(name, (value, mark, now_s + _CACHE_TTL_S))


@deny_by_default
class KeyService:
    """Service for managing the access keys of all projects."""

    def __init__(self, store: KeyStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._key_cache: _Cache[Key] = _Cache()
        self._token_cache: _Cache[tuple[Key, datetime | None]] = _Cache()
        self._last_used: Cache[str, float] = Cache(_CACHE_SIZE)
        self._pending_writes: set[asyncio.Task[None]] = set()

    @needs_permission(Permission.MANAGE_MASTER_KEY)
    async def verify_master_key(self) -> int:
        """Verify that the master key can decrypt every secret, and return the number of secrets.

        The server calls this at startup. Raises EncryptionError with a remedy.
        """
        await self._store.delete_expired_secrets(self._clock.now())
        return await self._store.check()

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def create_project(self, name: str) -> Credentials:
        """Atomically create a project and its first access key."""
        project_id = uuid.uuid4().hex
        new = _generate_secrets()
        set_audit_action("project.create", project_id=project_id, subject=name)
        await self._store.add(project_id, new, "", self._clock.now(), project_name=name)
        return _build_credentials(project_id, name, new)

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def create_first_project(self, name: str, stage: Callable[[Credentials], None]) -> None:
        """Create a project and its first access key, unless any project already exists.

        `stage` is called with the credentials inside the transaction, before the commit.
        """
        project_id = uuid.uuid4().hex
        new = _generate_secrets()
        credentials = _build_credentials(project_id, name, new)
        if await self._store.add_first_project(project_id, name, new, self._clock.now(), lambda: stage(credentials)):
            set_audit_action("project.create", project_id=project_id, subject=name)

    @needs_permission(Permission.MANAGE_PROJECTS)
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
        return await self._add_key(project_id, _generate_secrets(), name, administrator=administrator, viewer=viewer)

    @needs_permission(Permission.INTERNAL)
    async def add(self, project_id: str, ak: str, sk: str, token: str) -> Credentials:
        """Add an access key with the given secrets. Only for emulators and tests, whose keys are public."""
        return await self._add_key(project_id, NewSecrets(ak, sk, token), "")

    async def _add_key(
        self, project_id: str, new: NewSecrets, name: str, *, administrator: bool = False, viewer: bool = False
    ) -> Credentials:
        set_audit_action("key.create", project_id=project_id, subject=new.ak)
        now = self._clock.now()
        project = await self._store.add(project_id, new, name, now, administrator=administrator, viewer=viewer)
        return _build_credentials(project_id, project, new)

    @needs_permission(Permission.READ)
    async def list(self, project_id: str | None = None) -> tuple[KeyRow, ...]:
        """Return the keys without secrets, oldest first."""
        now = self._clock.now()
        return tuple(_clear_expired_grace_period(row, now) for row in await self._store.list(project_id))

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def rotate(self, ak: str, overlap_s: int = OVERLAP_DEFAULT_S, project_id: str | None = None) -> Credentials:
        """Generate new secrets for a key. The old ones stay valid for `overlap_s` seconds, up to 30 days."""
        if not 0 <= overlap_s <= OVERLAP_MAX_S:
            raise UsageError(
                f"the old secret can stay valid for 0 to {OVERLAP_MAX_S} seconds",
                field="overlap_s",
                value=overlap_s,
                remedy="specify a shorter overlap, and rotate when you can distribute the new secret within that time",
            )
        fresh, ak = _generate_secrets(), await self._normalize_access_key(ak)
        new = NewSecrets(ak, fresh.sk, fresh.token)
        set_audit_action("key.rotate", project_id=project_id or await self._store.find_project_id(ak), subject=ak)
        now = self._clock.now()
        row = await self._store.rotate(new, now + timedelta(seconds=overlap_s), now, project_id)
        return _build_credentials(row.project_id, row.project, new)

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def revoke(self, ak: str, project_id: str | None = None, *, last: bool = False) -> KeyRow:
        """Revoke a key immediately. Raises UsageError for a project's last key unless `last` is set."""
        ak = await self._normalize_access_key(ak)
        set_audit_action("key.revoke", project_id=project_id or await self._store.find_project_id(ak), subject=ak)
        key = await self._store.revoke(ak, project_id, last=last)
        set_audit_action("key.revoke", subject=f"{ak} {key.name or key.project}")  # nothing else keeps its name
        return key

    async def _normalize_access_key(self, ak: str) -> str:
        """Correct a generated access key that was typed in lowercase.

        Generated access keys are uppercase, but user-chosen ones may contain lowercase letters. The key is therefore
        converted only if it does not exist as typed and its uppercase form does.
        """
        mistyped = (
            ak != ak.upper()
            and not await self._store.find_project_id(ak)
            and await self._store.find_project_id(ak.upper())
        )
        return ak.upper() if mistyped else ak

    @needs_permission(Permission.MANAGE_MASTER_KEY)
    async def rotate_master_key(self) -> tuple[str, str, int]:
        """Generate a new master key and re-encrypt every secret with it.

        Returns (old ID, new ID, number of keys). A running server picks up the new key automatically.
        """
        set_audit_action("masterkey.rotate")
        encryption = self._store.encryption
        await self._store.prepare()
        # Do not block on the lock: it may be held by another request in this server, which could not make progress
        # meanwhile.
        with encryption.lock(timeout_s=0):
            if len(encryption.list_key_ids()) > 1:
                # Finish the earlier rotation first, so that repeated failures cannot fill the key file.
                await self._store.reencrypt()
                encryption.end_rotation()
            old, new = encryption.begin_rotation()
            count = await self._store.reencrypt()
            encryption.end_rotation()
        self._key_cache = _Cache()
        with report_completed([f"the master key was rotated, and the new key {new} needs a backup"]):
            await self._store.database.purge()
        return old, new, count

    @needs_permission(Permission.MANAGE_MASTER_KEY)
    def list_master_key_ids(self) -> tuple[str, ...]:
        """Return the IDs of the master keys in the key file, starting with the one used for encryption."""
        return self._store.encryption.list_key_ids()

    # Key lookup for authentication

    @needs_permission(Permission.SIGN_IN)
    async def find(self, ak: str, *, fresh: bool = False) -> Key | None:
        """Look up an access key, including its secrets. Pass `fresh` to bypass the cache.

        If the secret cannot be decrypted, log an error and return None.
        """
        mark = self._store.database.get_change_counter()
        now_s = self._clock.elapsed_s()
        cached = None if fresh else self._key_cache.get(ak, mark, now_s)
        if cached is None:
            try:
                cached = await self._store.find(ak)
            except EncryptionError as error:
                _log.error("key_unusable", ak=ak, error=error.message, remedy=error.remedy)
            if cached is None:
                return None
            self._key_cache.put(ak, cached, mark, now_s)
        return cached

    @needs_permission(Permission.SIGN_IN)
    async def find_by_token(self, token: str) -> Key | None:
        """Return the key that a token belongs to, without its secret, or None if the token is invalid."""
        digest = hashlib.sha256(token.encode()).hexdigest()
        mark = self._store.database.get_change_counter()
        now_s = self._clock.elapsed_s()
        now = self._clock.now()
        cached = self._token_cache.get(digest, mark, now_s)
        if cached is None:
            cached = await self._store.find_by_token(token, now)
            if cached is None:
                return None
            self._token_cache.put(digest, cached, mark, now_s)
        key, until = cached
        return key if until is None or now < until else None

    @needs_permission(Permission.SIGN_IN)
    def record_usage(self, ak: str) -> None:
        """Update a key's last-used time in the background, at most once a minute."""
        now_s = self._clock.elapsed_s()
        last_used_s = self._last_used.get(ak)
        if last_used_s is not None and now_s - last_used_s < _LAST_USED_INTERVAL.total_seconds():
            return
        self._last_used.put(ak, now_s)
        task = asyncio.create_task(self._write_last_used(ak))
        self._pending_writes.add(task)
        task.add_done_callback(self._pending_writes.discard)

    @needs_permission(Permission.INTERNAL)
    async def flush(self) -> None:
        """Wait until all pending last-used times have been written."""
        await asyncio.gather(*self._pending_writes)

    async def _write_last_used(self, ak: str) -> None:
        try:
            await self._store.update_last_used_time(ak, self._clock.now(), _LAST_USED_INTERVAL)
        except ShardliftError as error:
            # This only leaves `last_used_at` stale, so it must not fail a request.
            _log.warning("last_use_not_noted", error=error.message)


def _generate_secrets() -> NewSecrets:
    return NewSecrets(secrets.token_hex(10).upper(), secrets.token_hex(20), secrets.token_urlsafe(32))


def _build_credentials(project_id: str, project: str, new: NewSecrets) -> Credentials:
    return Credentials(url="", project_id=project_id, project=project, ak=new.ak, sk=new.sk, token=new.token)


def _clear_expired_grace_period(row: KeyRow, now: datetime) -> KeyRow:
    expired = row.previous_until is not None and row.previous_until <= now
    return replace(row, previous_until=None) if expired else row
