"""Plan execution: after the runner claims a cluster, the executor runs the plan step by step."""
