"""What sub-steps do with nodes: check that one may stop, wait for it, add spare ones, and roll failed ones back."""
