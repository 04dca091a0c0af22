"""A model of shard allocation: where the engines allow shard copies, and what happens to them when nodes stop."""
