"""View model for the audit log page."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from shardlift.access.audit import actor
from shardlift.model import Cluster
from shardlift.store.audit import AuditRow
from shardlift.summary.activity import door_of, key_named, outcome_of, request_of


@dataclass(frozen=True, slots=True)
class Line:
    """An audit record formatted for display.

    `cluster` is None unless the cluster still exists. `outcome` is empty if the request was accepted.
    """

    row: AuditRow
    who: str
    request: str
    cluster: Cluster | None
    subject: str
    outcome: str
    door: str


def lines(rows: Iterable[AuditRow], clusters: Sequence[Cluster], keys: Mapping[str, str]) -> Iterator[Line]:
    """Yield a display line for each audit record. `keys` maps access key IDs to their names."""
    by_id, by_name = {one.id: one for one in clusters}, {(one.project_id, one.name): one for one in clusters}
    for row in rows:  # a rejected request records the cluster as the client specified it
        cluster = by_id.get(row.cluster_id) or by_name.get((row.project_id, row.cluster_id))
        who, request = key_named(actor(row), keys), request_of(row.action)
        subject = key_named(row.subject, keys) or ("" if cluster else row.cluster_id)
        subject = "" if subject == who or (cluster and subject == cluster.name) else subject
        yield Line(row, who, request[:1].upper() + request[1:], cluster, subject, outcome_of(row), door_of(row))
