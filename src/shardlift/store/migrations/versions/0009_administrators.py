"""Add the administrator flag to access keys."""

import sqlalchemy as sa
from alembic import op

revision = "0009"
down_revision = "0008"

# The first startup creates the `default` project and a key with the same timestamp. Only that key is promoted. Later
# keys may belong to tenants, and a project that was created explicitly before the first startup is excluded too.
_FIRST_KEY = """
UPDATE access_key SET administrator = true WHERE ak IN (
    SELECT access_key.ak FROM access_key JOIN project ON project.id = access_key.project_id
    WHERE project.id = (SELECT id FROM project ORDER BY created_at, id LIMIT 1) AND project.name = 'default'
    AND access_key.created_at = project.created_at
)
"""


def upgrade() -> None:
    with op.batch_alter_table("access_key", schema=None) as batch_op:
        batch_op.add_column(sa.Column("administrator", sa.Boolean(), server_default=sa.false(), nullable=False))
    op.execute(_FIRST_KEY)
