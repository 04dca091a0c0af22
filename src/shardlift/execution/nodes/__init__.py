"""Node operations for sub-steps: stop checks, waiting for joins, spare nodes, and reverting failed nodes."""
