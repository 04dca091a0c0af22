"""A node that moves to another host: what must fit there, and how its files travel."""
