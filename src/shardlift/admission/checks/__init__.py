"""Pre-task checks, which observe the cluster and its hosts and evaluate the rules."""
