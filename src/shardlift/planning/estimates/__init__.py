"""How long a task takes, and how much it moves. Pure."""
