"""The Alembic environment, which runs migrations on the connection that `store.schema` provides."""

from alembic import context

from shardlift.store.tables import metadata

# Run all migrations in one transaction. SQLite supports transactional DDL, but Alembic does not use it by default.
context.configure(
    connection=context.config.attributes["connection"],
    target_metadata=metadata,
    render_as_batch=True,
    transactional_ddl=True,
)
with context.begin_transaction():
    context.run_migrations()
