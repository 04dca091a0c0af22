"""What the terminal shows: tables, progress and questions."""
