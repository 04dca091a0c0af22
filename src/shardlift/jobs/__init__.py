"""Long-running work other than a single task."""
