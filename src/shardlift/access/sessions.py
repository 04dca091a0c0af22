"""Sessions, sign-in links and user roles for the web UI."""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import IntEnum

from shardlift.access.audit import note
from shardlift.access.rights import Level, Right, guarded, needs
from shardlift.errors import NotFoundError, UsageError
from shardlift.store.keys import token_digest
from shardlift.store.sessions import SessionRow, SessionStore, Whose
from shardlift.system.clock import Clock
from shardlift.text.remedy import advise

LINK_S = 600
SHARE_S = 7 * 86_400
OWNER = "owner"  # the account of anyone who can read the state directory
_SESSION_S = 12 * 3600
_RENEW_S = 3600
_OF_GUESTS = ("share", "wall", "guest", "screen")
_SESSIONS = {"link": "session", "share": "guest", "wall": "screen"}  # session kind by link kind
_ROWS_OF_ONE, _ROWS_OF_LINK = 1000, 500
_GUEST_OF = "guest of "
_PERSON_MAX, _NAME_MAX, _OF_KEY = 64, 40, 8  # a guest's name fits the link creator's name and key prefix


class Role(IntEnum):
    """A user's role in the web UI. Each role includes the permissions of all lower roles."""

    VIEWER = 1
    OPERATOR = 2
    ADMINISTRATOR = 3
    OWNER = 4

    @classmethod
    def of(cls, level: Level) -> Role:
        """Return the role that corresponds to the access level of a key or of the owner."""
        return next(role for role in cls if _LEVELS[role] is level)


_LEVELS = {
    Role.VIEWER: Level.VIEWER,
    Role.OPERATOR: Level.PROJECT,
    Role.ADMINISTRATOR: Level.ADMINISTRATOR,
    Role.OWNER: Level.OWNER,
}


@dataclass(frozen=True, slots=True)
class Person:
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
    def level(self) -> Level:
        """The user's access level. A viewer without their own key is a guest and cannot share links."""
        if self.role is Role.VIEWER and (self.is_guest or not self.key):
            return Level.GUEST
        return _LEVELS[self.role]

    @property
    def guest(self) -> Person:
        """The guest identity of anyone who opens a link shared by this user."""
        return replace(self, name=f"{_GUEST_OF}{self.name}"[:_PERSON_MAX], role=Role.VIEWER, is_guest=True)

    @property
    def maker(self) -> str:
        """The access key or account that this user signed in with.

        The user name is only a last resort, because callers can choose it.
        """
        return self.ak or self.account or f"{self.project_id} {self.name.removeprefix(_GUEST_OF)}"

    @property
    def counted(self) -> str:
        """The key that identifies this user for rate limiting.

        Guests are counted separately, so that they cannot exhaust the limits of the user who shared the link.
        """
        return f"{'guests' if self.is_guest else 'page'} of {self.maker}"

    @property
    def ends_all_links(self) -> bool:
        """Whether the user can list and revoke links shared by other users.

        Never true for a user who signed in with a key, who can only revoke the other users' keys.
        """
        return self.role >= Role.ADMINISTRATOR and not self.key


def with_key(name: str, ak: str, name_max: int = _NAME_MAX) -> str:
    """Return the user name to show in the web UI and the audit log.

    Callers choose their own name, so the start of their access key, if any, is appended.
    """
    key = f" (key {ak[:_OF_KEY]})"
    return f"{name.removesuffix(key)[:name_max]}{key}" if ak else name


@dataclass(frozen=True, slots=True)
class SharedLink:
    """A shared link, which may have expired while its sessions are still active.

    `until` is None once the link has expired. `guests` is the number of guests signed in with it.
    """

    id: str
    by: str
    wall: bool
    until: datetime | None
    guests: int


@dataclass(frozen=True, slots=True)
class Opened:
    """A newly created session. `lasts` is true for a wall display, whose session survives a browser restart."""

    token: str
    lasts: bool


@guarded
class Sessions:
    """Service for managing sessions and sign-in links.

    Only token digests are stored, so tokens cannot be recovered from the database.
    """

    def __init__(self, store: SessionStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    @needs(Right.SHARE)
    async def link(self, person: Person, *, shared: bool = False, wall: bool = False) -> str:
        """Create a sign-in link and return its token.

        A personal link works once, within ten minutes. A `shared` link works for a week and is read-only, because
        anyone who has it can use it. With `wall`, its sessions last until a week after their last use.
        """
        if shared and person.role is not Role.VIEWER:
            raise UsageError("a shared link is always read-only", remedy="share it with the viewer role")
        note("page.share" if shared else "page.link", subject=person.name)
        kind = ("wall" if wall else "share") if shared else "link"
        return await self._add(person, kind, SHARE_S if shared else LINK_S)

    @needs(Right.SIGN_IN)
    async def behind(self, link: str) -> Person | None:
        """Return the user that a link signs in as, or None if the link is invalid."""
        row = await self._store.find(token_digest(link), self._clock.now())
        return _person(row) if row is not None and row.kind in _SESSIONS else None

    @needs(Right.SIGN_IN)
    async def open(self, link: str) -> Opened:
        """Create a session from a sign-in link. Raises NotFoundError if the link is no longer valid."""
        digest = token_digest(link)
        row = await self._store.find(digest, self._clock.now())
        works = row is not None and row.kind in _SESSIONS and (row.kind != "link" or await self._store.remove(digest))
        if row is None or not works:
            raise NotFoundError(
                "this link is no longer valid", remedy=advise("run `shardlift open` for a new one, or ask its sender")
            )
        left_s = (row.until - self._clock.now()).total_seconds()
        valid_s = {"link": _SESSION_S, "share": min(_SESSION_S, left_s), "wall": SHARE_S}[row.kind]
        token = await self._add(_person(row), _SESSIONS[row.kind], valid_s, "" if row.kind == "link" else digest)
        return Opened(token, lasts=row.kind == "wall")

    @needs(Right.SIGN_IN)
    async def begin(self, person: Person) -> str:
        """Create a session for the user and return its token."""
        return await self._add(person, "session", _SESSION_S)

    @needs(Right.SIGN_IN)
    async def find(self, token: str) -> Person | None:
        """Return the user who is signed in with the token, or None."""
        return (await self.find_all([token])).get(token)

    @needs(Right.SIGN_IN)
    async def find_all(self, tokens: Collection[str]) -> dict[str, Person]:
        """Map session tokens to their users, and extend wall display sessions to a week from now."""
        now, given = self._clock.now(), {token_digest(token): token for token in tokens}
        rows = [row for row in await self._store.find_all(given, now) if row.kind in _SESSIONS.values()]
        for row in rows:
            if row.kind == "screen" and (row.until - now).total_seconds() < SHARE_S - _RENEW_S:
                await self._store.prolong(row.token_sha256, now + timedelta(seconds=SHARE_S))
        return {given[row.token_sha256]: _person(row) for row in rows}

    @needs(Right.SHARE)
    async def shared(self, person: Person) -> list[SharedLink]:
        """Return the shared links that the user can revoke, newest first."""
        now, by_link = self._clock.now(), defaultdict(list)
        for row in await self._store.of_kinds(_OF_GUESTS, _makers(person), now):
            by_link[row.link_sha256 or row.token_sha256].append(row)
        links = [_shared(digest, rows) for digest, rows in by_link.items()]
        return sorted(links, key=lambda one: one.until or now, reverse=True)

    @needs(Right.SHARE)
    async def end_shared(self, person: Person, link_id: str | None = None) -> None:
        """Revoke the given shared link, or all that the user can revoke, and end their sessions."""
        note("page.unshare", subject=person.name)
        if link_id is not None and all(one.id != link_id for one in await self.shared(person)):
            raise NotFoundError("you have no such shared link", remedy="it may have expired already")
        await self._store.remove_all(_OF_GUESTS, _makers(person), link_id)

    @needs(Right.SIGN_OUT)
    async def end(self, token: str) -> None:
        await self._store.remove(token_digest(token))

    async def _add(self, person: Person, kind: str, valid_s: float, link_sha256: str = "") -> str:
        token, now = secrets.token_urlsafe(32), self._clock.now()
        until = now + timedelta(seconds=valid_s)
        name = person.name[:_PERSON_MAX]
        row = SessionRow(token_digest(token), kind, person.project_id, int(person.role), name, person.key, until)
        row = replace(row, account=person.account, link_sha256=link_sha256)
        await self._store.add(row, now, most_of_one=_ROWS_OF_ONE, most_of_link=_ROWS_OF_LINK)
        return token


def _person(row: SessionRow) -> Person:
    name = with_key(row.person, row.ak, len(_GUEST_OF) + _NAME_MAX)  # older versions stored no key suffix
    # Version 5a164b9 stores guest sessions with the kind `session`.
    is_guest = row.kind in _OF_GUESTS or (row.role == Role.VIEWER and row.person.startswith(_GUEST_OF))
    return Person(name, Role(row.role), row.project_id, row.key_sha256, row.ak, row.account, is_guest)


def _makers(person: Person) -> Whose | None:
    return None if person.ends_all_links else Whose(person.key, person.account, person.guest.name)


def _shared(digest: str, rows: list[SessionRow]) -> SharedLink:
    link = next((row for row in rows if row.kind in _SESSIONS), None)
    by, wall = _person(rows[0]).name.removeprefix(_GUEST_OF), rows[0].kind in {"wall", "screen"}
    return SharedLink(digest, by, wall, link.until if link else None, len(rows) - (link is not None))
