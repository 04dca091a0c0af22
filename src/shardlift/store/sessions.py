"""Sessions of the page in the database."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict, dataclass
from datetime import datetime

from sqlalchemy import delete, func, insert, or_, select, update

from shardlift.store.codec import from_row
from shardlift.store.database import Database
from shardlift.store.tables import access_key, session


@dataclass(frozen=True, slots=True)
class SessionRow:
    """A session, or a link that opens one. By `kind`, a link (works once) opens a session.

    A share opens those of a guest, and a wall those of a screen; both work until they end.
    `project_id`: None for all projects. `key_sha256`: digest of the access key's token with which the session ends.
    """

    token_sha256: str
    kind: str
    project_id: str | None
    role: int
    person: str
    key_sha256: str
    until: datetime


class SessionStore:
    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, row: SessionRow, now: datetime, *, most: int, most_of_one: int) -> None:
        """Write the row, and remove those that have ended. If there are too many, those that end first go.

        `most_of_one`: the most rows of one person. So nobody can sign out all others.
        """
        same = (session.c.person == row.person, session.c.key_sha256 == row.key_sha256, session.c.kind == row.kind)
        async with self._database.write() as connection:
            await connection.execute(delete(session).where(session.c.until <= now))
            for limit, where in ((most_of_one, same), (most, ())):
                surplus = (
                    (await connection.scalar(select(func.count()).select_from(session).where(*where)) or 0) + 1 - limit
                )
                if surplus > 0:
                    first = select(session.c.token_sha256).where(*where).order_by(session.c.until).limit(surplus)
                    await connection.execute(delete(session).where(session.c.token_sha256.in_(first)))
            await connection.execute(insert(session).values(asdict(row)))

    async def find(self, token_sha256: str, now: datetime) -> SessionRow | None:
        """Return the row if it has not ended, and its access key still counts."""
        return next(iter(await self.find_all([token_sha256], now)), None)

    async def find_all(self, digests: Collection[str], now: datetime) -> list[SessionRow]:
        counts = select(access_key.c.ak).where(
            or_(
                access_key.c.token_sha256 == session.c.key_sha256,
                (access_key.c.previous_token_sha256 == session.c.key_sha256) & (access_key.c.previous_until > now),
            )
        )
        query = select(session).where(
            session.c.token_sha256.in_(digests),
            session.c.until > now,
            or_(session.c.key_sha256 == "", counts.exists()),
        )
        async with self._database.read() as connection:
            return [from_row(SessionRow, row) for row in await connection.execute(query)]

    async def prolong(self, token_sha256: str, until: datetime) -> None:
        async with self._database.write() as connection:
            await connection.execute(update(session).where(session.c.token_sha256 == token_sha256).values(until=until))

    async def remove_all(self, kinds: Collection[str], of: tuple[str, str] | None) -> None:
        """Delete the rows of these kinds that belong to this person with this key. None: to anybody."""
        whose = () if of is None else (session.c.person == of[0], session.c.key_sha256 == of[1])
        async with self._database.write() as connection:
            await connection.execute(delete(session).where(session.c.kind.in_(kinds), *whose))

    async def remove(self, token_sha256: str) -> bool:
        """Delete the row, and return whether it was there. Of two requests at once, only one gets True."""
        async with self._database.write() as connection:
            done = await connection.execute(delete(session).where(session.c.token_sha256 == token_sha256))
            return done.rowcount == 1
