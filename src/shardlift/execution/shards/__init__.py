"""What sub-steps do with shard copies: move them, and wait for them."""
