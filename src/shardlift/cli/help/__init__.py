"""The `--help` output, which `pages.py` renders from the commands' options and the texts in `help_text.toml`."""
