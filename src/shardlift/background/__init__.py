"""Background loops of servers and workers, including notifications, traces and audit log export."""
