"""Task summaries, grouped by phase."""
