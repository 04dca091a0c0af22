"""The record, in a snapshot's own metadata, of the persistent settings that a running task can change.

The snapshot's global state contains its changes. The record lets a restore revert them without the state directory.
"""

import json
from collections.abc import Mapping

type TemporarySettings = Mapping[str, tuple[str | None, str | None]]
"""The temporary and the original value of each setting. None means that it is unset."""

_LENGTH_MAX = 900  # the engines refuse a snapshot with more than 1,024 bytes of metadata


def encode_temporary_settings(settings: TemporarySettings) -> str:
    """Return the text for the metadata, or an empty one if the record does not fit."""
    text = json.dumps(dict(settings), separators=(",", ":"))
    return text if len(text) <= _LENGTH_MAX else ""


def decode_temporary_settings(text: str) -> TemporarySettings | None:
    """Return the record, or None if the snapshot has none. Any client can write a snapshot's metadata."""
    try:
        pairs = {key: (temporary, original) for key, (temporary, original) in json.loads(text).items()}
    except ValueError, TypeError, AttributeError:
        return None
    return pairs if all(isinstance(value, str | None) for pair in pairs.values() for value in pair) else None
