"""The check before a task: an observation of the cluster and its hosts, and the rules."""
