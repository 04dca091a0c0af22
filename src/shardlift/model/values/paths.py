"""Expansion of `~` in paths from environment variables.

A shell normally expands `~`, but the value stays unexpanded if a settings file or a container sets the variable.
"""

from pathlib import Path

from shardlift.model.values import strip_input


def expand_path(text: str) -> str:
    """Strip surrounding quotes from a path, and expand `~` to the user's home directory."""
    path = strip_input(text)
    try:
        return str(Path(path).expanduser()) if path.startswith("~") else path
    except RuntimeError:  # there is no such user
        return path
