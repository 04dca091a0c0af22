"""What sub-steps do with nodes: add spare ones, wait for them, and bring failed ones back."""
