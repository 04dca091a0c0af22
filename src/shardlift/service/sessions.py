"""Who is signed in to the page, and with which rights."""

from __future__ import annotations

import secrets
from collections.abc import Collection
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import IntEnum

from shardlift.clock import Clock
from shardlift.errors import NotFoundError, UsageError
from shardlift.service.audit import note
from shardlift.store.keys import token_digest
from shardlift.store.sessions import SessionRow, SessionStore

LINK_S = 600
SHARE_S = 7 * 86_400
_SESSION_S = 12 * 3600
_RENEW_S = 3600
_OF_GUESTS = ("share", "wall", "guest", "screen")
_SESSIONS = {"link": "session", "share": "guest", "wall": "screen"}  # by the kind of their link
_ROWS_MAX, _ROWS_OF_ONE = 10_000, 500
_PERSON_MAX = 64


class Role(IntEnum):
    """What a person may do on the page. Each role includes those before it."""

    VIEWER = 1
    OPERATOR = 2
    ADMINISTRATOR = 3
    OWNER = 4


@dataclass(frozen=True, slots=True)
class Person:
    """Somebody who is signed in. `project_id`: whose clusters they see, None for all. `key`: see SessionRow."""

    name: str
    role: Role
    project_id: str | None
    key: str = ""

    @property
    def guest(self) -> Person:
        """Return who comes with a link that this person has shared."""
        return replace(self, name=f"guest of {self.name}"[:_PERSON_MAX], role=Role.VIEWER)


@dataclass(frozen=True, slots=True)
class Opened:
    """A new session. `lasts`: it is that of a wall, so it shall outlive the browser."""

    token: str
    lasts: bool


class Sessions:
    """Sessions and links. Only their digests are stored, so nobody can read a token from the database."""

    def __init__(self, store: SessionStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def link(self, person: Person, *, shared: bool = False, wall: bool = False) -> str:
        """Return the token of a link that signs a person in: once within ten minutes, or `shared`, for a week.

        Everybody who has a shared link can use it, so it only lets them look. `wall`: its sessions last while they are
        in use, and a week longer.
        """
        if shared and person.role is not Role.VIEWER:
            raise UsageError("a shared link is only for looking", remedy="share it for the role viewer")
        note("page.share" if shared else "page.link", subject=person.name)
        kind = ("wall" if wall else "share") if shared else "link"
        return await self._add(person, kind, SHARE_S if shared else LINK_S)

    async def is_shared(self, link: str) -> bool:
        """Return whether the link works, and is for guests."""
        row = await self._store.find(token_digest(link), self._clock.now())
        return row is not None and row.kind in {"share", "wall"}

    async def open(self, link: str) -> Opened:
        """Return a new session for this link. Raises NotFoundError if the link no longer works."""
        digest = token_digest(link)
        row = await self._store.find(digest, self._clock.now())
        works = row is not None and row.kind in _SESSIONS and (row.kind != "link" or await self._store.remove(digest))
        if row is None or not works:
            raise NotFoundError(
                "this link does not work any more", remedy="run `shardlift open` for a new one, or ask who sent it"
            )
        lasts = row.kind == "wall"
        return Opened(await self._add(_person(row), _SESSIONS[row.kind], SHARE_S if lasts else _SESSION_S), lasts)

    async def begin(self, person: Person) -> str:
        """Return the token of a new session."""
        return await self._add(person, "session", _SESSION_S)

    async def find(self, token: str) -> Person | None:
        """Return who is signed in with this token."""
        return (await self.find_all([token])).get(token)

    async def find_all(self, tokens: Collection[str]) -> dict[str, Person]:
        """Return who is signed in, by their token. The session of a wall lasts a week from now."""
        now, given = self._clock.now(), {token_digest(token): token for token in tokens}
        rows = [row for row in await self._store.find_all(given, now) if row.kind in _SESSIONS.values()]
        for row in rows:
            if row.kind == "screen" and (row.until - now).total_seconds() < SHARE_S - _RENEW_S:
                await self._store.prolong(row.token_sha256, now + timedelta(seconds=SHARE_S))
        return {given[row.token_sha256]: _person(row) for row in rows}

    async def end_shared(self, person: Person) -> None:
        """End the links that the person has shared, and their sessions. Administrators end those of all."""
        note("page.unshare", subject=person.name)
        own = None if person.role >= Role.ADMINISTRATOR else (person.guest.name, person.key)
        await self._store.remove_all(_OF_GUESTS, own)

    async def end(self, token: str) -> None:
        await self._store.remove(token_digest(token))

    async def _add(self, person: Person, kind: str, valid_s: float) -> str:
        token, now = secrets.token_urlsafe(32), self._clock.now()
        until = now + timedelta(seconds=valid_s)
        name = person.name[:_PERSON_MAX]
        row = SessionRow(token_digest(token), kind, person.project_id, int(person.role), name, person.key, until)
        await self._store.add(row, now, most=_ROWS_MAX, most_of_one=_ROWS_OF_ONE)
        return token


def _person(row: SessionRow) -> Person:
    return Person(row.person, Role(row.role), row.project_id, row.key_sha256)
