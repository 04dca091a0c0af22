"""Storage of web UI sessions."""

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import ColumnElement, and_, delete, func, insert, or_, select, true, update

from shardlift.store.codec import from_row, to_row
from shardlift.store.database import Database, fetch_rows, write_rows
from shardlift.store.tables import access_key, session


@dataclass(frozen=True, slots=True)
class SessionRow:
    """A web UI session, or a link that creates one.

    There are three kinds of link. A single-use link creates a regular session, a share link creates guest sessions, and
    a wall link creates sessions for wall displays.

    `link_sha256`: the digest of the share or wall link that created the session.
    `project_id`: the project that the session can access, or None for all projects.
    `key_sha256`: the digest of the access key's token. The session expires with that token.
    `ak`: the ID of that access key, filled in by the store.
    `account`: the account that owns the session, if no access key does.
    """

    token_sha256: str
    kind: str
    project_id: str | None
    role: int
    person: str
    key_sha256: str
    until: datetime
    account: str = ""
    link_sha256: str = ""
    ak: str = ""


@dataclass(frozen=True, slots=True)
class SessionOwner:
    """The access key or account that owns a set of sessions.

    An access key is identified by the digest of its current or previous token.
    """

    key_sha256: str
    account: str

    def build_filter(self) -> ColumnElement[bool]:
        if not self.key_sha256:
            return and_(session.c.key_sha256 == "", session.c.account == self.account)
        new = access_key.c.token_sha256
        old = access_key.c.previous_token_sha256
        return or_(
            session.c.key_sha256 == self.key_sha256,
            session.c.key_sha256.in_(select(old).where(new == self.key_sha256)),
            session.c.key_sha256.in_(select(new).where(old == self.key_sha256)),
        )


class SessionStore:
    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, row: SessionRow, now: datetime, *, max_per_owner: int, max_per_link: int) -> None:
        """Store a session and delete the expired ones.

        `max_per_owner` is the maximum number of rows of one kind per key or account. `max_per_link` is the maximum
        number of sessions per shared link. If a limit is exceeded, the sessions that expire first are evicted.

        There is no global limit, because one user could then evict everyone else's sessions by creating many of their
        own.
        """
        limits = [(max_per_link, session.c.link_sha256 == row.link_sha256)] if row.link_sha256 else []
        owner = SessionOwner(row.key_sha256, row.account)
        limits.append((max_per_owner, owner.build_filter() & (session.c.kind == row.kind)))
        async with self._database.write() as connection:
            await connection.execute(delete(session).where(session.c.until <= now))
            for limit, same in limits:
                surplus = (
                    (await connection.scalar(select(func.count()).select_from(session).where(same)) or 0) + 1 - limit
                )
                if surplus > 0:
                    first = select(session.c.token_sha256).where(same).order_by(session.c.until).limit(surplus)
                    await connection.execute(delete(session).where(session.c.token_sha256.in_(first)))
            await connection.execute(insert(session).values(to_row(session, row)))

    async def find(self, token_sha256: str, now: datetime) -> SessionRow | None:
        """Return the session if it has not expired and its access key is still valid."""
        return next(iter(await self.find_all([token_sha256], now)), None)

    async def find_all(self, digests: Collection[str], now: datetime) -> list[SessionRow]:
        return await self._select_valid_sessions(session.c.token_sha256.in_(digests), now)

    async def list_by_kind(self, kinds: Collection[str], owner: SessionOwner | None, now: datetime) -> list[SessionRow]:
        """Return an owner's unexpired sessions and links of the given kinds.

        If `owner` is None, all owners are included.
        """
        return await self._select_valid_sessions(_filter_by_kind(kinds, owner), now)

    async def _select_valid_sessions(self, condition: ColumnElement[bool], now: datetime) -> list[SessionRow]:
        key_is_valid = or_(
            access_key.c.token_sha256 == session.c.key_sha256,
            (access_key.c.previous_token_sha256 == session.c.key_sha256) & (access_key.c.previous_until > now),
        )
        query = (
            select(session, func.coalesce(access_key.c.ak, "").label("ak"))
            .outerjoin(access_key, key_is_valid)
            .where(condition, session.c.until > now, or_(session.c.key_sha256 == "", access_key.c.ak.is_not(None)))
        )
        return [from_row(SessionRow, row) for row in await fetch_rows(self._database, query)]

    async def extend_expiry(self, token_sha256: str, until: datetime) -> None:
        statement = update(session).where(session.c.token_sha256 == token_sha256).values(until=until)
        await write_rows(self._database, statement)

    async def remove_all(
        self, kinds: Collection[str], owner: SessionOwner | None, link_sha256: str | None = None
    ) -> None:
        """Delete an owner's sessions and links of the given kinds.

        If `owner` is None, all owners are included. If `link_sha256` is given, only that link and its sessions are
        deleted.
        """
        of_link = or_(session.c.token_sha256 == link_sha256, session.c.link_sha256 == link_sha256)
        statement = delete(session).where(_filter_by_kind(kinds, owner), true() if link_sha256 is None else of_link)
        await write_rows(self._database, statement)

    async def remove(self, token_sha256: str) -> bool:
        """Delete a session and return whether it existed. Of several concurrent calls, only one returns True."""
        return await write_rows(self._database, delete(session).where(session.c.token_sha256 == token_sha256)) == 1


def _filter_by_kind(kinds: Collection[str], owner: SessionOwner | None) -> ColumnElement[bool]:
    return and_(session.c.kind.in_(kinds), true() if owner is None else owner.build_filter())
