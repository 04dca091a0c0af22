"""Add read-only keys, and record the account and link of each session."""

import sqlalchemy as sa
from alembic import op

revision = "0018"
down_revision = "0017"


def upgrade() -> None:
    # The token digest of a read-only key starts with a dash (see `store.keys`).
    marked = sa.CheckConstraint("NOT viewer OR token_sha256 LIKE '-%'", name="ck_access_key_viewer")
    op.add_column("access_key", sa.Column("viewer", sa.Boolean(), marked, server_default=sa.false(), nullable=False))
    op.add_column("session", sa.Column("account", sa.String(length=64), server_default="", nullable=False))
    op.add_column("session", sa.Column("link_sha256", sa.String(length=64), server_default="", nullable=False))
