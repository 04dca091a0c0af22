"""Create the initial schema of version 0.1.0."""

from alembic import op
from sqlalchemy import (
    JSON,
    BigInteger,
    Boolean,
    Column,
    DateTime,
    Float,
    ForeignKey,
    Index,
    Integer,
    String,
    Text,
    UniqueConstraint,
    false,
    text,
)  # fmt: skip

revision = "0007"
down_revision = None

_BYTES = BigInteger().with_variant(Integer, "sqlite")
_APPEND_ONLY = {
    "sqlite": "CREATE TRIGGER audit_is_append_only BEFORE UPDATE ON audit "
    "BEGIN SELECT RAISE(ABORT, 'the audit log is append-only'); END",
    "postgresql": "CREATE FUNCTION audit_is_append_only() RETURNS trigger LANGUAGE plpgsql AS "
    "$$ BEGIN RAISE EXCEPTION 'the audit log is append-only'; END $$; "
    "CREATE TRIGGER audit_is_append_only BEFORE UPDATE ON audit EXECUTE FUNCTION audit_is_append_only()",
}


def upgrade() -> None:
    op.create_table(
        "project",
        Column("id", String(32), primary_key=True),
        Column("name", String(64), nullable=False, unique=True),
        Column("created_at", DateTime(timezone=True), nullable=False),
    )
    op.create_table(
        "access_key",
        Column("ak", String(64), primary_key=True),
        Column("project_id", String(32), ForeignKey("project.id"), nullable=False, index=True),
        Column("name", String(64), nullable=False, server_default=""),
        Column("secret", Text, nullable=False),
        Column("token_sha256", String(64), nullable=False, unique=True),
        Column("created_at", DateTime(timezone=True), nullable=False),
        Column("last_used_at", DateTime(timezone=True)),
        Column("previous_secret", Text),
        Column("previous_token_sha256", String(64), unique=True),
        Column("previous_until", DateTime(timezone=True)),
    )
    op.create_table(
        "agency",
        Column("project_id", String(32), ForeignKey("project.id"), primary_key=True),
        Column("name", String(64), primary_key=True),
        Column("actions", JSON, nullable=False),
        Column("created_at", DateTime(timezone=True), nullable=False),
    )
    op.create_table(
        "audit",
        Column("id", Integer, primary_key=True, autoincrement=True),
        Column("at", DateTime(timezone=True), nullable=False, index=True),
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
        Index("ix_audit_of_project", "project_id", "signin", "id"),
        sqlite_autoincrement=True,
    )
    op.create_table(
        "cluster",
        Column("id", String(36), primary_key=True),
        Column("project_id", String(32), ForeignKey("project.id"), nullable=False),
        Column("name", String(64), nullable=False),
        Column("engine", String(32), nullable=False),
        Column("version", String(32), nullable=False),
        Column("image_id", String(64), nullable=False),
        Column("driver", String(16), nullable=False),
        Column("strategy", String(16), nullable=False),
        Column("status", String(8), nullable=False),
        Column("heap_mib", Integer, nullable=False),
        Column("created_at", DateTime(timezone=True), nullable=False),
        Column("updated_at", DateTime(timezone=True), nullable=False),
        Column("failed_reason", Text),
        Column("traffic_hook", JSON),
        Column("traffic_hook_sealed", Text),
        Column("lease_owner", String(128)),
        Column("lease_until", Float, nullable=False, server_default="0"),
        Column("epoch", Integer, nullable=False, server_default="0"),
        UniqueConstraint("project_id", "name"),
    )
    op.create_table(
        "node",
        Column("id", String(36), primary_key=True),
        Column("cluster_id", String(36), ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
        Column("position", Integer, nullable=False),
        Column("name", String(128), nullable=False),
        Column("instance_type", String(16), nullable=False),
        Column("roles", JSON, nullable=False),
        Column("zone", String(64), nullable=False),
        Column("address", String(64), nullable=False),
        Column("http_port", Integer, nullable=False),
        Column("transport_port", Integer, nullable=False),
        Column("image_id", String(64), nullable=False),
        UniqueConstraint("cluster_id", "name"),
        UniqueConstraint("address", "http_port"),
    )
    op.create_table(
        "task",
        Column("sequence", Integer, primary_key=True, autoincrement=True),
        Column("id", String(36), nullable=False, unique=True),
        Column("cluster_id", String(36), ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False),
        Column("project_id", String(32), nullable=False),
        Column("kind", String(16), nullable=False),
        Column("status", String(16), nullable=False),
        Column("image_id", String(64), nullable=False),
        Column("strategy", String(16), nullable=False),
        Column("plan", JSON, nullable=False),
        Column("agency", String(64), nullable=False),
        Column("created_at", DateTime(timezone=True), nullable=False),
        Column("ended_at", DateTime(timezone=True)),
        Column("execute_times", Integer, nullable=False),
        Column("revision", Integer, nullable=False),
        Column("bytes_moved", _BYTES, nullable=False),
        Column("aborting", Boolean, nullable=False),
        Column("fail_message", Text),
        Column("policy", JSON, nullable=False, server_default="{}"),
        Column("paused", Boolean, nullable=False, server_default=false()),
        Column("approved", Boolean, nullable=False, server_default=false()),
        Column("at_rest", Boolean, nullable=False, server_default=false()),
        Column("hold_until", DateTime(timezone=True)),
        Column("waiting_for", Text),
        Index("ix_task_of_cluster", "cluster_id", "kind", "sequence"),
        Index("ix_task_newest", "cluster_id", "sequence"),
        Index(
            "uq_task_running",
            "cluster_id",
            unique=True,
            sqlite_where=text("status = 'RUNNING'"),
            postgresql_where=text("status = 'RUNNING'"),
        ),
    )
    op.create_table(
        "route",
        Column("sequence", Integer, primary_key=True, autoincrement=True),
        Column("id", String(36), nullable=False, unique=True),
        Column("cluster_id", String(36), ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
        Column("project_id", String(32), nullable=False),
        Column("status", String(16), nullable=False),
        Column("strategy", String(16)),
        Column("agency", String(64), nullable=False),
        Column("backup_check", Boolean, nullable=False),
        Column("load_check", Boolean, nullable=False),
        Column("policy", JSON, nullable=False),
        Column("created_at", DateTime(timezone=True), nullable=False),
        Column("ended_at", DateTime(timezone=True)),
        Column("waiting_for", Text),
        Column("look_at", DateTime(timezone=True)),
        Index(
            "uq_route_running",
            "cluster_id",
            unique=True,
            sqlite_where=text("status = 'RUNNING'"),
            postgresql_where=text("status = 'RUNNING'"),
        ),
    )
    op.create_table(
        "route_hop",
        Column("route_id", String(36), ForeignKey("route.id", ondelete="CASCADE"), primary_key=True),
        Column("position", Integer, primary_key=True),
        Column("image_id", String(64), nullable=False),
        Column("task_id", String(36), ForeignKey("task.id", ondelete="SET NULL")),
        UniqueConstraint("task_id"),
    )
    op.create_table(
        "step",
        Column("task_id", String(36), ForeignKey("task.id", ondelete="CASCADE"), primary_key=True),
        Column("position", Integer, primary_key=True),
        Column("node", String(128), nullable=False),
        Column("order", Integer, nullable=False),
        Column("name", String(64), nullable=False),
        Column("status", String(16), nullable=False),
        Column("desc", Text, nullable=False),
        Column("attempts", Integer, nullable=False),
        Column("begin", DateTime(timezone=True)),
        Column("end", DateTime(timezone=True)),
        Column("evidence", JSON, nullable=False),
        Column("progress", JSON, nullable=False),
        Column("revision", Integer, nullable=False, server_default="0"),
        Index("ix_step_of_node", "task_id", "node", "status", "begin"),
    )
    op.create_table(
        "setting_change",
        Column("id", Integer, primary_key=True, autoincrement=True),
        Column("cluster_id", String(36), ForeignKey("cluster.id", ondelete="CASCADE"), nullable=False, index=True),
        Column("task_id", String(36), ForeignKey("task.id", ondelete="CASCADE"), nullable=False),
        Column("kind", String(16), nullable=False),
        Column("layer", String(16), nullable=False),
        Column("key", String(256), nullable=False),
        Column("before", Text),
        Column("ours", Text, nullable=False),
        Column("restored", Boolean, nullable=False),
        Column("note", Text, nullable=False),
    )
    op.create_table(
        "recovery",
        Column("task_id", String(36), ForeignKey("task.id", ondelete="CASCADE"), primary_key=True),
        Column("key", String(512), primary_key=True),
        Column("bytes", _BYTES, nullable=False),
    )
    op.execute(_APPEND_ONLY[op.get_bind().dialect.name])
