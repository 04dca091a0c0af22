"""Access control, including its audit log."""
