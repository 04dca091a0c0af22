"""Tasks that stop all nodes together: an upgrade or a restart with a downtime, and a rollback."""
