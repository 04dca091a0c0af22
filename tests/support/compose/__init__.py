"""A private Docker engine, stand-ins for the vendors' images, and projects that use them."""
