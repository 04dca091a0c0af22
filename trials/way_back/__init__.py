"""Trials of the way back: downtimes on small clusters, rollbacks, `finalize`, and rejected canaries."""
