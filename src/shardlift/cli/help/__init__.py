"""`--help`: `pages.py` draws it from the commands' own options, and from the groups and examples in `words.toml`."""
