"""View models for the web UI: pure functions that turn clusters, tasks and readings into text and charts."""
