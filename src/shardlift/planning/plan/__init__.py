"""Task plans: the node order and a dry run of the shard relocations."""
