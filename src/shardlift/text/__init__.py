"""Text for people: names that are safe to print, numbers and times, and log lines."""
