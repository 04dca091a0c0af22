"""Services that start and control tasks and jobs."""
