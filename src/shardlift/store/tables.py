"""Database table definitions. All timestamps are UTC, and no query inspects the contents of JSON columns."""

from datetime import UTC, datetime
from typing import Any

from sqlalchemy import (
    JSON,
    BigInteger,
    Boolean,
    Column,
    ColumnElement,
    DateTime,
    Dialect,
    Float,
    ForeignKey,
    Index,
    Integer,
    MetaData,
    String,
    Table,
    Text,
    TypeDecorator,
    UniqueConstraint,
    false,
    text,
    true,
)

metadata = MetaData(
    naming_convention={
        "ix": "ix_%(column_0_label)s",
        "uq": "uq_%(table_name)s_%(column_0_name)s",
        "fk": "fk_%(table_name)s_%(column_0_name)s",
        "pk": "pk_%(table_name)s",
    }
)


class UtcTime(TypeDecorator[datetime]):
    """A timezone-aware datetime column, normalized to UTC because SQLite does not store time zones."""

    impl = DateTime(timezone=True)
    cache_ok = True

    def process_bind_param(self, value: datetime | None, dialect: Dialect) -> datetime | None:
        del dialect
        return None if value is None else value.astimezone(UTC)

    def process_result_value(self, value: Any | None, dialect: Dialect) -> datetime | None:
        del dialect
        return None if value is None else value.replace(tzinfo=UTC) if value.tzinfo is None else value.astimezone(UTC)


# SQLite integers are always 64-bit, regardless of the declared type.
Bytes = BigInteger().with_variant(Integer, "sqlite")


def _build_unique_index(name: str, *columns: str, where: str) -> Index:
    """Return a partial unique index that works in both SQLite and PostgreSQL."""
    return Index(name, *columns, unique=True, sqlite_where=text(where), postgresql_where=text(where))


project = Table(
    "project",
    metadata,
    Column("id", String(32), primary_key=True),
    Column("name", String(64), nullable=False, unique=True),
    Column("created_at", UtcTime, nullable=False),
)

access_key = Table(
    "access_key",
    metadata,
    Column("ak", String(64), primary_key=True),
    Column("project_id", ForeignKey("project.id"), nullable=False, index=True),
    Column("name", String(64), nullable=False, server_default=""),
    # Signature checks need the secret itself, so it is encrypted (store.encryption). Tokens are stored as digests.
    Column("secret", Text, nullable=False),
    Column("token_sha256", String(64), nullable=False, unique=True),
    Column("created_at", UtcTime, nullable=False),
    Column("last_used_at", UtcTime),
    Column("administrator", Boolean, nullable=False, server_default=false()),
    # A read-only key. Its secrets have their own stored format (store.keys).
    Column("viewer", Boolean, nullable=False, server_default=false()),
    # The old secrets after a rotation. They are valid until `previous_until`.
    Column("previous_secret", Text),
    Column("previous_token_sha256", String(64), unique=True),
    Column("previous_until", UtcTime),
)

agency = Table(
    "agency",
    metadata,
    Column("project_id", ForeignKey("project.id"), primary_key=True),
    Column("name", String(64), primary_key=True),
    Column("actions", JSON, nullable=False),
    Column("created_at", UtcTime, nullable=False),
)

# Web UI sessions and sign-in links. Tokens are stored as digests.
session = Table(
    "session",
    metadata,
    Column("token_sha256", String(64), primary_key=True),
    Column("kind", String(8), nullable=False),
    # NULL means all projects.
    Column("project_id", String(32)),
    Column("role", Integer, nullable=False),
    Column("person", String(64), nullable=False),
    # The session expires with this access key token. Empty if there is no key.
    Column("key_sha256", String(64), nullable=False),
    Column("until", UtcTime, nullable=False),
    # The account that signed in without a key, or that shared the link.
    Column("account", String(64), nullable=False, server_default=""),
    # The shared link that created this guest or wall display session.
    Column("link_sha256", String(64), nullable=False, server_default=""),
)

# Task notifications. `next_at` is the next delivery attempt, or NULL once the notification is sent or abandoned.
notice = Table(
    "notice",
    metadata,
    # No foreign key, because a notification must be delivered even if its cluster is deleted.
    Column("task_id", String(36), primary_key=True),
    Column("event", String(64), primary_key=True),
    Column("channel", String(8), primary_key=True),
    Column("content", JSON, nullable=False),
    Column("created_at", UtcTime, nullable=False),
    Column("attempts", Integer, nullable=False),
    Column("next_at", UtcTime),
)

# Append-only, except for pruning old rows. A trigger rejects updates.
audit = Table(
    "audit",
    metadata,
    Column("id", Integer, primary_key=True, autoincrement=True),
    Column("at", UtcTime, nullable=False, index=True),
    # No foreign key, so that the records of a deleted project stay. Empty for an unknown key.
    Column("project_id", String(32), nullable=False),
    Column("signin", Boolean, nullable=False),
    Column("actor", String(140), nullable=False),
    Column("address", String(64), nullable=False),
    Column("door", String(16), nullable=False),
    Column("action", String(64), nullable=False),
    Column("cluster_id", String(36), nullable=False),
    Column("task_id", String(36), nullable=False),
    Column("subject", String(128), nullable=False),
    Column("outcome", String(16), nullable=False),
    Column("code", String(32), nullable=False),
    Column("request_id", String(64), nullable=False),
    # The digests of the preceding record and of this one (store.audit_chain). Empty in records from before the chain.
    Column("previous", String(64), nullable=False, server_default=""),
    Column("digest", String(64), nullable=False, server_default=""),
    Index("ix_audit_of_project", "project_id", "signin", "id"),
    sqlite_autoincrement=True,
)

# The latest record of each project and kind. The row "" tracks the whole log: writers lock it first, so IDs increase in
# commit order. The row "start" marks the last record without a digest.
audit_chain = Table(
    "audit_chain",
    metadata,
    Column("name", String(64), primary_key=True),
    # 0 once the record has expired and been deleted.
    Column("record_id", Integer, nullable=False),
    Column("digest", String(64), nullable=False),
)

# The position of each audit log export. Until `next_at`, it is claimed by one process or backing off after a failure.
audit_export = Table(
    "audit_export",
    metadata,
    Column("channel", String(8), primary_key=True),
    Column("record_id", Integer, nullable=False),
    Column("next_at", UtcTime, nullable=False),
)

cluster = Table(
    "cluster",
    metadata,
    Column("id", String(36), primary_key=True),
    Column("project_id", ForeignKey("project.id"), nullable=False),
    Column("name", String(64), nullable=False),
    Column("engine", String(32), nullable=False),
    Column("version", String(32), nullable=False),
    Column("image_id", String(64), nullable=False),
    Column("driver", String(16), nullable=False),
    Column("strategy", String(16), nullable=False),
    Column("status", String(8), nullable=False),
    Column("heap_mib", Integer, nullable=False),
    Column("created_at", UtcTime, nullable=False),
    Column("updated_at", UtcTime, nullable=False),
    Column("failed_reason", Text),
    # The non-sensitive fields of the traffic hook, and the complete hook in encrypted form (store.hooks).
    Column("traffic_hook", JSON(none_as_null=True)),
    Column("traffic_hook_sealed", Text),
    # The encrypted connection settings of an adopted cluster.
    Column("access", Text),
    # The snapshot settings, and the time up to which automatic snapshots have been taken.
    Column("snapshot_settings", JSON(none_as_null=True)),
    Column("snapshots_until", UtcTime),
    # A `model.verification.Verifications` as JSON.
    Column("repository_verifications", Text),
    # A list of `model.upgrade_periods.UpgradePeriod` as JSON.
    Column("mixed_versions", Text),
    # A list of `model.breakage.Breakage` as JSON.
    Column("broken", Text),
    # Only processes in this site can reach the cluster's hosts.
    Column("site", String(64), nullable=False, server_default=""),
    # A `model.RollbackData` as JSON, while a rollback is possible.
    Column("kept", Text),
    # The fields of a `model.held_canary.HeldCanary`.
    Column("canary_node", Text),
    Column("canary_task_id", String(36)),
    Column("canary_old_image_id", String(64)),
    Column("lease_owner", String(128)),
    Column("lease_until", Float, nullable=False, server_default="0"),
    Column("epoch", Integer, nullable=False, server_default="0"),
    UniqueConstraint("project_id", "name"),
)


def build_site_filter(site: str | None) -> ColumnElement[bool]:
    """Return the condition that limits a query to the clusters of one site. None means all sites."""
    return true() if site is None else cluster.c.site == site


def build_project_filter(table: Table, project_id: str | None) -> list[ColumnElement[bool]]:
    """Return the conditions that limit a query to one project. None means all projects."""
    return [] if project_id is None else [table.c.project_id == project_id]


# Snapshot metadata that the engine does not store. The engine remains the authority on which snapshots exist.
snapshot_note = Table(
    "snapshot_note",
    metadata,
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), primary_key=True),
    Column("name", String(64), primary_key=True),
    Column("description", Text, nullable=False),
    Column("automatic", Boolean, nullable=False),
)

# `cluster_id` is not a foreign key, because these rows must outlive a lost cluster.
snapshot_objects = Table(
    "snapshot_objects",
    metadata,
    Column("project_id", ForeignKey("project.id", ondelete="CASCADE"), primary_key=True),
    Column("snapshot_uuid", String(128), primary_key=True),
    Column("cluster_id", String(36), nullable=False),
    Column("saved_at", UtcTime, nullable=False),
    Column("encrypted", Text, nullable=False),
)

# See `unfinished_restores.py`.
unfinished_restore = Table(
    "unfinished_restore",
    metadata,
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), primary_key=True),
    Column("name", String(255), primary_key=True),
    Column("snapshot", Text, nullable=False),
    Column("name_in_snapshot", Text, nullable=False),
)

# A `model.restore_record.RestoreRecord` as JSON. `due_at` is null once the restore is complete.
restore_record = Table(
    "restore_record",
    metadata,
    Column("id", String(32), primary_key=True),
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
    Column("record", Text, nullable=False),
    Column("due_at", UtcTime),
)

# See `saved_indices.py`. `cluster_id` is not a foreign key, because these rows must survive the cluster's removal.
saved_index = Table(
    "saved_index",
    metadata,
    Column("project_id", ForeignKey("project.id", ondelete="CASCADE"), primary_key=True),
    Column("cluster_uuid", String(128), primary_key=True),
    Column("name", String(255), primary_key=True),
    Column("page", Integer, primary_key=True),
    Column("cluster_id", String(36), nullable=False),
    Column("encrypted", Text, nullable=False),
)

# The encrypted words of a host command, as JSON. Tasks and jobs refer to it in `Policy.host_command_id`.
host_command = Table(
    "host_command",
    metadata,
    Column("id", String(32), primary_key=True),
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
    Column("argv", Text, nullable=False),
)

node = Table(
    "node",
    metadata,
    Column("id", String(36), primary_key=True),
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
    Column("position", Integer, nullable=False),
    Column("name", String(128), nullable=False),
    Column("instance_type", String(16), nullable=False),
    Column("roles", JSON, nullable=False),
    Column("zone", String(64), nullable=False),
    Column("address", String(64), nullable=False),
    Column("http_port", Integer, nullable=False),
    Column("transport_port", Integer, nullable=False),
    Column("image_id", String(64), nullable=False),
    Column("rest_url", String(512)),
    UniqueConstraint("cluster_id", "name"),
    # Only addresses that Shardlift assigns are unique. Adopted clusters can be in overlapping private networks.
    _build_unique_index("uq_node_own_address", "address", "http_port", where="rest_url IS NULL"),
)

task = Table(
    "task",
    metadata,
    Column("sequence", Integer, primary_key=True, autoincrement=True),
    Column("id", String(36), nullable=False, unique=True),
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False),
    Column("project_id", String(32), nullable=False),
    Column("kind", String(16), nullable=False),
    Column("status", String(16), nullable=False),
    Column("image_id", String(64), nullable=False),
    Column("strategy", String(16), nullable=False),
    Column("plan", JSON, nullable=False),
    Column("agency", String(64), nullable=False),
    Column("created_at", UtcTime, nullable=False),
    Column("ended_at", UtcTime),
    Column("execute_times", Integer, nullable=False),
    Column("revision", Integer, nullable=False),
    Column("bytes_moved", Bytes, nullable=False),
    Column("bytes_moved_at", UtcTime),
    Column("resumed_at", UtcTime),
    Column("aborting", Boolean, nullable=False),
    Column("fail_message", Text),
    Column("policy", JSON, nullable=False, server_default="{}"),
    Column("paused", Boolean, nullable=False, server_default=false()),
    Column("approved", Boolean, nullable=False, server_default=false()),
    Column("rejected", Boolean, nullable=False, server_default=false()),
    Column("at_rest", Boolean, nullable=False, server_default=false()),
    Column("hold_until", UtcTime),
    Column("waiting_for", Text),
    # While this is set, a constraint keeps the task `at_rest`, so that it cannot start unprepared.
    Column("to_prepare", String(16)),
    Column("approval_pending", Boolean, nullable=False, server_default=false()),
    Column("snapshot_stages", JSON, nullable=False, server_default="[]"),
    Column("approval_forced", Boolean, nullable=False, server_default=false()),
    # A pause has followed the pending approval. One that precedes it does not hold it.
    Column("approval_held", Boolean, nullable=False, server_default=false()),
    Index("ix_task_of_cluster", "cluster_id", "kind", "sequence"),
    Index("ix_task_newest", "cluster_id", "sequence"),
    # At most one running task per cluster, even with concurrent requests.
    _build_unique_index("uq_task_running", "cluster_id", where="status = 'RUNNING'"),
)

# A `model.job.Job`. `task_id` is the last of `task_ids`. It and `after` are not foreign keys: `history.py` retains a
# job's tasks, and a job ends if its predecessor is deleted.
job = Table(
    "job",
    metadata,
    Column("sequence", Integer, primary_key=True, autoincrement=True),
    Column("id", String(36), nullable=False, unique=True),
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
    Column("project_id", String(32), nullable=False),
    Column("kind", String(16), nullable=False),
    Column("status", String(16), nullable=False),
    Column("request", JSON, nullable=False),
    Column("images", JSON, nullable=False),
    Column("task_ids", JSON, nullable=False),
    Column("task_id", String(36)),
    Column("rebuilds", JSON, nullable=False),
    Column("reindex", Boolean, nullable=False),
    Column("snapshot", Boolean, nullable=False),
    Column("after", String(36)),
    Column("group_id", String(36), index=True),
    Column("aborting", Boolean, nullable=False),
    Column("waiting_for", Text),
    Column("look_at", UtcTime),
    Column("progress", JSON, nullable=False),
    Column("error", JSON(none_as_null=True)),
    Column("act", JSON, nullable=False),
    Column("created_at", UtcTime, nullable=False),
    Column("ended_at", UtcTime),
    Column("comparison", Text),
    Column("worker", Text),
    Column("results", JSON(none_as_null=True)),
    Column("group_size", Integer, nullable=False, server_default="1"),
    Column("paused", Boolean, nullable=False, server_default=false()),
    Column("at_rest", Boolean, nullable=False, server_default=false()),
    _build_unique_index("uq_job_running", "cluster_id", "kind", where="status = 'RUNNING' AND NOT aborting"),
)

step = Table(
    "step",
    metadata,
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE"), primary_key=True),
    Column("position", Integer, primary_key=True),
    Column("node", String(128), nullable=False),
    Column("order", Integer, nullable=False),
    Column("name", String(64), nullable=False),
    Column("status", String(16), nullable=False),
    Column("desc", Text, nullable=False),
    Column("attempts", Integer, nullable=False),
    Column("begin", UtcTime),
    Column("end", UtcTime),
    Column("evidence", JSON, nullable=False),
    Column("progress", JSON, nullable=False),
    # The task's revision when this row last changed, so that readers can fetch only newer changes.
    Column("revision", Integer, nullable=False, server_default="0"),
    # A covering index for finding the nodes that are done.
    Index("ix_step_of_node", "task_id", "node", "status", "begin"),
)

# The encrypted lines that the owner's programs have printed in an attempt at a sub-step, as JSON.
program_output = Table(
    "program_output",
    metadata,
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE"), primary_key=True),
    Column("node", String(128), primary_key=True),
    Column("order", Integer, primary_key=True),
    Column("attempt", Integer, nullable=False),
    Column("lines", Text, nullable=False),
)

setting_change = Table(
    "setting_change",
    metadata,
    Column("id", Integer, primary_key=True, autoincrement=True),
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE"), nullable=False),
    Column("kind", String(16), nullable=False),
    Column("layer", String(16), nullable=False),
    Column("key", String(256), nullable=False),
    Column("before", Text),
    Column("ours", Text, nullable=False),
    Column("restored", Boolean, nullable=False),
    Column("note", Text, nullable=False),
)

# A `model.changes.ClusterChange` that may have been sent, and whose outcome is not known yet.
snapshot_request = Table(
    "snapshot_request",
    metadata,
    Column("id", String(32), primary_key=True),
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE")),
    Column("job_id", ForeignKey("job.id", ondelete="CASCADE")),
    Column("created_at", UtcTime, nullable=False),
    Column("name", String(64), nullable=False),
    Column("description", Text, nullable=False),
    Column("indices", Text, nullable=False),
    Column("state", String(16), nullable=False),
    Column("repository", Text, nullable=False),
    Column("skipped", JSON, nullable=False),
    Column("error", JSON(none_as_null=True)),
    Column("occasion", String(16), nullable=False),
    Column("duration_s", Float),
    Column("uuid", Text, nullable=False),
    Index("ix_snapshot_request_of_task", "task_id"),
    Index("ix_snapshot_request_of_job", "job_id"),
)

pending_change = Table(
    "pending_change",
    metadata,
    Column("cluster_id", ForeignKey("cluster.id", ondelete="CASCADE"), primary_key=True),
    Column("id", String(32), primary_key=True),
    Column("subject", Text, nullable=False),
    Column("change", Text, nullable=False),
)

# A `model.interruption.Interruption`. A retry or a resume overwrites these facts in `task` and `step`.
interruption = Table(
    "interruption",
    metadata,
    Column("id", Integer, primary_key=True, autoincrement=True),
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE"), nullable=False, index=True),
    Column("kind", String(16), nullable=False),
    Column("reason", Text, nullable=False),
    Column("at", UtcTime, nullable=False),
    Column("until", UtcTime),
    Column("node", String(128)),
    Column("order", Integer),
    Column("begun_at", UtcTime),
)

# A `model.task_event.TaskEvent`. Rows are only added. `audit_id` is the latest audit record at that moment.
task_event = Table(
    "task_event",
    metadata,
    Column("id", Integer, primary_key=True, autoincrement=True),
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE"), nullable=False, index=True),
    Column("kind", String(16), nullable=False),
    Column("at", UtcTime, nullable=False),
    Column("node", String(128)),
    Column("interruption_id", Integer),
    Column("audit_id", Integer, nullable=False),
)

# A `model.time_series.TimeSeries` as JSON.
course = Table(
    "course",
    metadata,
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE"), primary_key=True),
    Column("content", Text, nullable=False),
)

recovery = Table(
    "recovery",
    metadata,
    Column("task_id", ForeignKey("task.id", ondelete="CASCADE"), primary_key=True),
    Column("key", String(512), primary_key=True),
    Column("bytes", Bytes, nullable=False),
)
