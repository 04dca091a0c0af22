"""Terminal output: tables, progress displays and prompts."""
