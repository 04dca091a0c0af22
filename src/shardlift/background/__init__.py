"""What each server and worker does without a request: its loops, and what it sends outside."""
