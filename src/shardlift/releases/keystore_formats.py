"""The keystore formats that each release can read. A newer release converts the file, even if its start fails."""

from shardlift.model import EngineKind, Version

# The first release that reads each format, from the constants of the class KeyStoreWrapper in those releases.
_FIRST_READERS = {
    EngineKind.ELASTICSEARCH: {5: Version(8, 0, 0), 6: Version(8, 14, 0), 7: Version(8, 18, 0)},
    EngineKind.OPENSEARCH: {},
}
_COMMON_FORMAT = 4  # every supported release reads this format and older ones


def can_read_keystore(engine: EngineKind, version: Version, keystore_format: int) -> bool | None:
    """Return whether the release can read a keystore in this format, or None if the format is unknown."""
    if keystore_format <= _COMMON_FORMAT:
        return True
    first = _FIRST_READERS[engine].get(keystore_format)
    return None if first is None else version >= first
