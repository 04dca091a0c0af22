"""Rules: named, pure checks that turn the observed cluster state into findings."""
