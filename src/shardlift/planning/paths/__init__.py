"""Finding a sequence of supported upgrades between two releases."""
