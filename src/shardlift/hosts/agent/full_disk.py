"""Recognition of a full disk in a host's error output.

The agent names a disk that is still full when it fails (`shell/durability.sh`). This module covers the other cases: the
failed write has freed its space again, or the shell has exited without a message.
"""

from collections.abc import Iterable

_SYSTEM_ERRORS = ("No space left on device", "Disk quota exceeded")
_NAMED = ("is full", "too full")
_REMEDY = "free up space on that disk (`df -h` and `df -i` show which one is full), then try again"


def name_full_disk(cause: str, remedy: str, output: Iterable[str]) -> tuple[str, str]:
    """Return the cause and the remedy of a failure, replaced if the output shows that a disk is full."""
    is_full = any(error in line for line in output for error in _SYSTEM_ERRORS)
    if not is_full or any(words in cause for words in _NAMED):
        return cause, remedy
    return f"a disk is full: {cause}", _REMEDY
