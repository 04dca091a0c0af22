"""Real engine nodes on this machine, and the services around them."""
