"""Sessions, sign-in links and user roles for the web UI."""

import secrets
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import IntEnum

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import AccessLevel, Permission, deny_by_default, needs_permission
from shardlift.config.settings import Settings
from shardlift.errors import NotFoundError, UsageError
from shardlift.messages.remedy import advise
from shardlift.store.keys import hash_token
from shardlift.store.sessions import SessionOwner, SessionRow, SessionStore
from shardlift.timing.clock import Clock

LINK_TTL_S = 600
SHARED_LINK_TTL_S = 7 * 86_400
OWNER = "owner"  # the account of anyone who can read the state directory
_SESSION_TTL_S = 12 * 3600
_RENEW_INTERVAL_S = 3600
_GUEST_KINDS = ("share", "wall", "guest", "screen")
_SESSION_KINDS = {"link": "session", "share": "guest", "wall": "screen"}  # session kind by link kind
_ROWS_PER_USER = 1000
_ROWS_PER_LINK = 500
_GUEST_PREFIX = "guest of "
_FULL_NAME_MAX, _NAME_MAX, _KEY_PREFIX_LENGTH = 64, 40, 8  # a guest's name fits the link creator's name and key prefix


class Role(IntEnum):
    """A user's role in the web UI. Each role includes the permissions of all lower roles."""

    VIEWER = 1
    OPERATOR = 2
    ADMINISTRATOR = 3
    OWNER = 4

    @classmethod
    def from_level(cls, level: AccessLevel) -> Role:
        """Return the web UI role that corresponds to an access level.

        `level` must be the level of an access key or of the state directory's owner.
        """
        return next(role for role in cls if _LEVELS[role] is level)


_LEVELS = {
    Role.VIEWER: AccessLevel.VIEWER,
    Role.OPERATOR: AccessLevel.PROJECT,
    Role.ADMINISTRATOR: AccessLevel.ADMINISTRATOR,
    Role.OWNER: AccessLevel.OWNER,
}


@dataclass(frozen=True, slots=True)
class SessionUser:
    """A user who is signed in to the web UI.

    `project_id` is the project whose clusters the user can see, or None for all. See `SessionRow` for the other fields.
    """

    name: str
    role: Role
    project_id: str | None
    key: str = ""
    ak: str = ""
    account: str = ""
    is_guest: bool = field(default=False, compare=False)

    @property
    def level(self) -> AccessLevel:
        """The user's access level. A viewer without their own key is a guest and cannot share links."""
        if self.role is Role.VIEWER and (self.is_guest or not self.key):
            return AccessLevel.GUEST
        return _LEVELS[self.role]

    @property
    def guest(self) -> SessionUser:
        """The guest identity of anyone who opens a link shared by this user."""
        return replace(self, name=f"{_GUEST_PREFIX}{self.name}"[:_FULL_NAME_MAX], role=Role.VIEWER, is_guest=True)

    @property
    def principal(self) -> str:
        """The access key or account that this user signed in with."""
        return self.ak or self.account

    @property
    def rate_limit_key(self) -> str:
        """The key that identifies this user for rate limiting.

        Guests are counted separately, so that they cannot exhaust the limits of the user who shared the link.
        """
        return f"{'guests' if self.is_guest else 'page'} of {self.principal}"

    @property
    def can_revoke_all_links(self) -> bool:
        """Whether the user can list and revoke links shared by other users.

        This is true only for administrators who did not sign in with an access key. An administrator who did must
        revoke the other user's access key instead.
        """
        return self.role >= Role.ADMINISTRATOR and not self.key


def format_user_name(name: str, ak: str) -> str:
    """Return the user name to show in the web UI and the audit log.

    Callers can choose any name, so the name alone does not identify them. If the caller has an access key, its first
    characters are appended.
    """
    key = f" (key {ak[:_KEY_PREFIX_LENGTH]})"
    return f"{name.removesuffix(key)[:_NAME_MAX]}{key}" if ak else name


@dataclass(frozen=True, slots=True)
class SharedLink:
    """A sign-in link that a user has shared with guests.

    Guest sessions can outlive the link. `until` is the link's expiration time, or None if it has already expired.
    `guests` is the number of guests signed in with it.
    """

    id: str
    shared_by: str
    wall: bool
    until: datetime | None
    guests: int


@dataclass(frozen=True, slots=True)
class NewSession:
    """A newly created session. `is_persistent` is true for a wall display, whose session survives a browser restart."""

    token: str
    is_persistent: bool


@deny_by_default
class SessionService:
    """Service for managing sessions and sign-in links.

    Only token digests are stored, so tokens cannot be recovered from the database.
    """

    def __init__(self, store: SessionStore, clock: Clock, settings: Settings) -> None:
        self._store = store
        self._clock = clock
        self._settings = settings

    @needs_permission(Permission.SHARE)
    async def create_link(self, user: SessionUser, *, shared: bool = False, wall: bool = False) -> str:
        """Create a sign-in link and return its token.

        A personal link works once, within ten minutes. A `shared` link works for a week and is read-only, because
        anyone who has it can use it. With `wall`, its sessions last until a week after their last use.
        """
        if shared and user.role is not Role.VIEWER:
            raise UsageError("a shared link is always read-only", remedy="share it with the viewer role")
        set_audit_action("page.share" if shared else "page.link", subject=user.name)
        kind = ("wall" if wall else "share") if shared else "link"
        return await self._issue_token(user, kind, SHARED_LINK_TTL_S if shared else LINK_TTL_S)

    @needs_permission(Permission.SIGN_IN)
    async def find_user_by_sign_in_link(self, link: str) -> SessionUser | None:
        """Return the user that a link signs in as, or None if the link is invalid."""
        row = await self._find_link(hash_token(link))
        return _build_user(row) if row is not None and row.kind in _SESSION_KINDS else None

    @needs_permission(Permission.SIGN_IN)
    async def is_from_link(self, token: str, link: str) -> bool:
        """Return whether this shared link has created the session."""
        row = await self._store.find(hash_token(token), self._clock.now())
        return row is not None and row.link_sha256 == hash_token(link)

    @needs_permission(Permission.SIGN_IN)
    async def redeem_link(self, link: str) -> NewSession:
        """Create a session from a sign-in link. Raises NotFoundError if the link is no longer valid."""
        digest = hash_token(link)
        row = await self._find_link(digest)
        is_valid = (
            row is not None and row.kind in _SESSION_KINDS and (row.kind != "link" or await self._store.remove(digest))
        )
        if row is None or not is_valid:
            raise NotFoundError(
                "this link is no longer valid", remedy=advise("run `shardlift open` for a new one, or ask its sender")
            )
        remaining_s = (row.until - self._clock.now()).total_seconds()
        ttl_by_kind = {"link": _SESSION_TTL_S, "share": min(_SESSION_TTL_S, remaining_s), "wall": SHARED_LINK_TTL_S}
        valid_s = ttl_by_kind[row.kind]
        token = await self._issue_token(
            _build_user(row), _SESSION_KINDS[row.kind], valid_s, "" if row.kind == "link" else digest
        )
        return NewSession(token, is_persistent=row.kind == "wall")

    @needs_permission(Permission.SIGN_IN)
    async def create_session(self, user: SessionUser) -> str:
        """Create a session for the user and return its token."""
        return await self._issue_token(user, "session", _SESSION_TTL_S)

    @needs_permission(Permission.SIGN_IN)
    async def find_user(self, token: str) -> SessionUser | None:
        """Return the user who is signed in with the token, or None."""
        return (await self.find_users([token])).get(token)

    @needs_permission(Permission.SIGN_IN)
    async def find_users(self, tokens: Collection[str]) -> dict[str, SessionUser]:
        """Map session tokens to their users, and extend wall display sessions to a week from now."""
        now = self._clock.now()
        by_digest = {hash_token(token): token for token in tokens}
        rows = [row for row in await self._store.find_all(by_digest, now) if row.kind in _SESSION_KINDS.values()]
        rows = [row for row in rows if await self._keep_if_granted(row)]
        for row in rows:
            if row.kind == "screen" and (row.until - now).total_seconds() < SHARED_LINK_TTL_S - _RENEW_INTERVAL_S:
                await self._store.extend_expiry(row.token_sha256, now + timedelta(seconds=SHARED_LINK_TTL_S))
        return {by_digest[row.token_sha256]: _build_user(row) for row in rows}

    @needs_permission(Permission.SHARE)
    async def list_shared_links(self, user: SessionUser) -> list[SharedLink]:
        """Return the shared links that the user can revoke, newest first."""
        now = self._clock.now()
        by_link = defaultdict(list)
        for row in await self._store.list_by_kind(_GUEST_KINDS, _build_creator_filter(user), now):
            by_link[row.link_sha256 or row.token_sha256].append(row)
        links = [_build_shared_link(digest, rows) for digest, rows in by_link.items()]
        return sorted(links, key=lambda link: link.until or now, reverse=True)

    @needs_permission(Permission.SHARE)
    async def revoke_shared_links(self, user: SessionUser, link_id: str | None = None) -> None:
        """Revoke the given shared link, or all that the user can revoke, and end their sessions."""
        set_audit_action("page.unshare", subject=user.name)
        if link_id is not None and all(link.id != link_id for link in await self.list_shared_links(user)):
            raise NotFoundError("you have no such shared link", remedy="it may have expired already")
        await self._store.remove_all(_GUEST_KINDS, _build_creator_filter(user), link_id)

    @needs_permission(Permission.SIGN_OUT)
    async def end_session(self, token: str) -> None:
        await self._store.remove(hash_token(token))

    @needs_permission(Permission.SIGN_IN)
    async def end_replaced_session(self, token: str) -> None:
        """End the session of a browser that has signed in again, possibly as another user."""
        await self._store.remove(hash_token(token))

    async def _find_link(self, digest: str) -> SessionRow | None:
        row = await self._store.find(digest, self._clock.now())
        return row if row is not None and await self._keep_if_granted(row) else None

    async def _keep_if_granted(self, row: SessionRow) -> bool:
        """Return whether a session or link is still allowed. End it if it needs a missing list of viewers."""
        is_provider_viewer = row.role == Role.VIEWER and not row.key_sha256 and row.account != OWNER
        if not is_provider_viewer or row.kind in _GUEST_KINDS or self._settings.get_names("oidc_viewers"):
            return True
        await self._store.remove(row.token_sha256)
        return False

    async def _issue_token(self, user: SessionUser, kind: str, valid_s: float, link_sha256: str = "") -> str:
        token = secrets.token_urlsafe(32)
        now = self._clock.now()
        until = now + timedelta(seconds=valid_s)
        name = user.name[:_FULL_NAME_MAX]
        row = SessionRow(hash_token(token), kind, user.project_id, int(user.role), name, user.key, until)
        row = replace(row, account=user.account, link_sha256=link_sha256)
        await self._store.add(row, now, max_per_owner=_ROWS_PER_USER, max_per_link=_ROWS_PER_LINK)
        return token


def _build_user(row: SessionRow) -> SessionUser:
    is_guest = row.kind in _GUEST_KINDS
    return SessionUser(row.person, Role(row.role), row.project_id, row.key_sha256, row.ak, row.account, is_guest)


def _build_creator_filter(user: SessionUser) -> SessionOwner | None:
    return None if user.can_revoke_all_links else SessionOwner(user.key, user.account)


def _build_shared_link(digest: str, rows: list[SessionRow]) -> SharedLink:
    link = next((row for row in rows if row.kind in _SESSION_KINDS), None)
    by = _build_user(rows[0]).name.removeprefix(_GUEST_PREFIX)
    wall = rows[0].kind in {"wall", "screen"}
    return SharedLink(digest, by, wall, link.until if link else None, len(rows) - (link is not None))
