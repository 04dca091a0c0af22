"""Recovery trials: full-cluster restarts of small clusters, rollbacks, `finalize`, and canary rejections."""
