"""Tasks that stop all nodes at the same time: full-cluster restarts, with or without an upgrade, and rollbacks."""
