"""View model for the audit log page."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from shardlift.access.audit import GROUP_PREFIX, format_actor
from shardlift.model import Cluster
from shardlift.store.audit import AuditRow
from shardlift.summary.activity import (
    describe_audit_action,
    describe_audit_interface,
    describe_audit_outcome,
    format_key_label,
)


@dataclass(frozen=True, slots=True)
class ActivityLine:
    """An audit record formatted for display.

    `cluster` is None unless the cluster still exists. `outcome` is empty if the request was accepted.
    """

    row: AuditRow
    actor: str
    request: str
    cluster: Cluster | None
    subject: str
    outcome: str
    interface: str
    group_id: str


def format_audit_records(
    rows: Iterable[AuditRow], clusters: Sequence[Cluster], keys: Mapping[str, str], removed_names: Mapping[str, str]
) -> Iterator[ActivityLine]:
    """Yield a display line for each audit record.

    `keys` and `removed_names` map the IDs of access keys and of removed clusters to their names.
    """
    by_id = {entry.id: entry for entry in clusters}
    by_name = {(entry.project_id, entry.name): entry for entry in clusters}
    for row in rows:  # a rejected request records the cluster as the client specified it
        cluster = by_id.get(row.cluster_id) or by_name.get((row.project_id, row.cluster_id))
        actor = format_key_label(format_actor(row), keys)
        group_id, subject = _split_subject(row)
        request = describe_audit_action("begin_group" if group_id else row.action)
        subject = format_key_label(subject, keys) or ("" if cluster else row.cluster_id)
        subject = "" if subject == actor or (cluster and subject == cluster.name) else subject
        if name := removed_names.get(row.cluster_id):
            detail = "" if subject in {"", name, row.cluster_id} else f", {subject}"
            subject = f"{name} (removed){detail}"
        yield ActivityLine(
            row,
            actor,
            request[:1].upper() + request[1:],
            cluster,
            subject,
            describe_audit_outcome(row),
            describe_audit_interface(row),
            group_id,
        )


def _split_subject(row: AuditRow) -> tuple[str, str]:
    """Return the ID of the group that the request has started, if any, and the rest of its subject."""
    if row.action == "route.begin" and row.subject.startswith(GROUP_PREFIX):
        group_id, _, rest = row.subject.removeprefix(GROUP_PREFIX).partition(", ")
        return group_id, rest
    return "", row.subject.partition(" ")[0] if row.action == "key.revoke" else row.subject
