"""Add the audit log's hash chain and export positions."""

import sqlalchemy as sa
from alembic import op

revision = "0014"
down_revision = "0013"


def upgrade() -> None:
    for name in ("previous", "digest"):
        op.add_column("audit", sa.Column(name, sa.String(length=64), nullable=False, server_default=""))
    chain = op.create_table(
        "audit_chain",
        sa.Column("name", sa.String(length=64), nullable=False),
        sa.Column("record_id", sa.Integer(), nullable=False),
        sa.Column("digest", sa.String(length=64), nullable=False),
        sa.PrimaryKeyConstraint("name", name=op.f("pk_audit_chain")),
    )
    op.create_table(
        "audit_export",
        sa.Column("channel", sa.String(length=8), nullable=False),
        sa.Column("record_id", sa.Integer(), nullable=False),
        sa.Column("next_at", sa.DateTime(timezone=True), nullable=False),
        sa.PrimaryKeyConstraint("channel", name=op.f("pk_audit_export")),
    )
    newest = op.get_bind().scalar(sa.text("SELECT max(id) FROM audit")) or 0
    op.bulk_insert(chain, [{"name": name, "record_id": newest, "digest": ""} for name in ("", "start")])
