"""The lines of the audit log."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from shardlift.access.audit import actor
from shardlift.model import Cluster
from shardlift.store.audit import AuditRow
from shardlift.summary.activity import door_of, key_named, outcome_of, request_of


@dataclass(frozen=True, slots=True)
class Line:
    """A record in words. `cluster`: None unless it still exists. `outcome`: empty if the request was accepted."""

    row: AuditRow
    who: str
    request: str
    cluster: Cluster | None
    subject: str
    outcome: str
    door: str


def lines(rows: Iterable[AuditRow], clusters: Sequence[Cluster], keys: Mapping[str, str]) -> Iterator[Line]:
    """Yield the records in words. `keys`: the name of each key, by its id."""
    by_id, by_name = {one.id: one for one in clusters}, {(one.project_id, one.name): one for one in clusters}
    for row in rows:  # a refused request has its cluster as the client has named it
        cluster = by_id.get(row.cluster_id) or by_name.get((row.project_id, row.cluster_id))
        who, request = key_named(actor(row), keys), request_of(row.action)
        subject = key_named(row.subject, keys) or ("" if cluster else row.cluster_id)
        subject = "" if subject == who or (cluster and subject == cluster.name) else subject
        yield Line(row, who, request[:1].upper() + request[1:], cluster, subject, outcome_of(row), door_of(row))
