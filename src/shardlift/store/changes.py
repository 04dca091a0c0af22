"""Batched reads of task revisions for all clients that are waiting for changes."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from sqlalchemy import bindparam, or_, select

from shardlift.store.database import Database
from shardlift.store.tables import access_key, cluster, task

# The number of tasks watched per cluster. Only one runs at a time, so older ones do not change between reads.
_NEWEST_MAX = 10

# Built once, because the server runs them after every change of the database.
_REVISIONS = select(task.c.id, task.c.revision).where(task.c.id.in_(bindparam("ids", expanding=True)))
_newer = task.alias("newer")
_NEWEST = (
    select(cluster.c.id.label("cluster_id"), task.c.id, task.c.revision)
    .select_from(
        cluster.outerjoin(
            task,
            task.c.sequence.in_(
                select(_newer.c.sequence)
                .where(_newer.c.cluster_id == cluster.c.id)
                .order_by(_newer.c.sequence.desc())
                .limit(_NEWEST_MAX)
                .correlate(cluster)
            ),
        )
    )
    .where(cluster.c.id.in_(bindparam("ids", expanding=True)))
    .order_by(task.c.sequence)
)
_TOKENS = select(access_key.c.token_sha256, access_key.c.previous_token_sha256, access_key.c.previous_until).where(
    or_(
        access_key.c.token_sha256.in_(bindparam("ids", expanding=True)),
        access_key.c.previous_token_sha256.in_(bindparam("ids", expanding=True)),
    )
)


@dataclass(frozen=True, slots=True)
class Subscription:
    """The ID of the task or cluster that a client is watching, and the digest of the client's token.

    Unused fields are empty strings. For a client that signs its requests, `token` is the digest of its key's token.
    """

    task: str = ""
    cluster: str = ""
    token: str = ""


@dataclass(frozen=True, slots=True)
class Revisions:
    """A point-in-time view of the database for the subscriptions in `subscriptions`.

    `revisions`: the revision of each existing task.
    `latest_tasks`: the (ID, revision) pairs of each existing cluster's latest tasks, oldest first.
    `token_expiries`: the expiry time of each token by digest, or None if it does not expire.
    """

    subscriptions: Collection[Subscription] = ()
    revisions: Mapping[str, int] = field(default_factory=dict)
    latest_tasks: Mapping[str, Sequence[tuple[str, int]]] = field(default_factory=dict)
    token_expiries: Mapping[str, datetime | None] = field(default_factory=dict)

    def is_token_valid(self, token: str, now: datetime) -> bool:
        if not token:
            return True
        until = self.token_expiries.get(token, now)
        return until is None or now < until


async def read_revisions(database: Database, subscriptions: Collection[Subscription]) -> Revisions:
    """Read the current state for all subscriptions, using at most three SQL statements."""
    tasks = {subscription.task for subscription in subscriptions} - {""}
    clusters = {subscription.cluster for subscription in subscriptions} - {""}
    digests = {subscription.token for subscription in subscriptions} - {""}
    revisions: dict[str, int] = {}
    newest: dict[str, list[tuple[str, int]]] = defaultdict(list)
    tokens: dict[str, datetime | None] = {}
    async with database.read() as connection:
        if tasks:
            revisions = {row.id: row.revision for row in await connection.execute(_REVISIONS, {"ids": list(tasks)})}
        for row in await connection.execute(_NEWEST, {"ids": list(clusters)}) if clusters else ():
            newest[row.cluster_id] += [] if row.id is None else [(row.id, row.revision)]
        for row in await connection.execute(_TOKENS, {"ids": list(digests)}) if digests else ():
            tokens[row.token_sha256] = None
            if row.previous_token_sha256 is not None:
                tokens[row.previous_token_sha256] = row.previous_until
    return Revisions(subscriptions, revisions, newest, tokens)
