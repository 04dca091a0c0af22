"""Parsers for the metadata files in a data path, and for the keystore's header. All of them raise FormatError.

The engines write these files with Lucene's `CodecUtil` header and checksum footer. See their classes
`PersistedClusterStateService`, `MetadataStateFormat` and `KeyStoreWrapper`.
"""

import zlib
from dataclasses import dataclass

from shardlift.diagnosis.byte_reader import ByteReader, ChecksumError, FormatError
from shardlift.diagnosis.evidence import Keystore
from shardlift.diagnosis.smile import decode_smile
from shardlift.engine.parsers import parse_index_version, parse_indices, parse_release_id
from shardlift.model import EngineKind, ObservedIndex, Version
from shardlift.releases.engine_release import EngineRelease

_MAGIC = bytes.fromhex("3fd76c17")
_CHECKSUM_BYTES = 8


@dataclass(frozen=True, slots=True)
class NodeMetadata:
    """The release information in a node's metadata.

    `written_by` is the release that last wrote the metadata. `oldest_index` is the release that created the oldest
    index. Each is None if the file does not store it.
    """

    written_by: EngineRelease | None
    oldest_index: EngineRelease | None = None


def parse_commit(content: bytes) -> NodeMetadata:
    """Parse a `segments_N` file of the cluster state, which exists since Elasticsearch 7.6."""
    _verify_checksum(content)
    _read_header(ByteReader(content), "segments")
    written_by = _to_release(parse_release_id(_find_commit_value(content, b"node_version")))
    if written_by is None:
        raise FormatError("it has no node version")
    return NodeMetadata(
        written_by, _to_release(parse_index_version(_find_commit_value(content, b"oldest_index_version")))
    )


def parse_node_state(content: bytes) -> NodeMetadata:
    """Parse a `node-N.st` file. Early releases store no version in it."""
    _verify_checksum(content)
    return NodeMetadata(_to_release(parse_release_id(_decode_state(content, "node_version").get("node_version"))))


def parse_index_state(content: bytes) -> ObservedIndex:
    """Parse the beginning of an index's `state-N.st` file. The mappings follow the settings, and are not needed."""
    indices = _decode_state(content, "settings")
    try:
        (index,) = parse_indices({"metadata": {"indices": indices}})
    except AttributeError, KeyError, TypeError, ValueError:
        raise FormatError("it has no index settings") from None
    if index.created_on is None:
        raise FormatError("it has no creation version")
    return index


def parse_keystore_header(content: bytes, name: str) -> Keystore:
    reader = ByteReader(content)
    return Keystore(format=_read_header(reader, name), has_password=bool(reader.read_byte()))


def _read_header(reader: ByteReader, name: str) -> int:
    """Validate a Lucene codec header and return its format version."""
    if reader.read(len(_MAGIC)) != _MAGIC or reader.read_text(reader.read_byte()) != name:
        raise FormatError("its header is invalid")
    return int.from_bytes(reader.read(4))


def _verify_checksum(content: bytes) -> None:
    if zlib.crc32(content[:-_CHECKSUM_BYTES]) != int.from_bytes(content[-_CHECKSUM_BYTES:]):
        raise ChecksumError("its checksum is wrong")


def _decode_state(content: bytes, last_key: str) -> dict[str, object]:
    reader = ByteReader(content)
    _read_header(reader, "state")
    reader.read(4)  # the content type, whose byte order depends on the release
    document = decode_smile(reader, last_key=last_key)
    if not isinstance(document, dict):
        raise FormatError("it contains no object")
    return document


def _find_commit_value(content: bytes, key: bytes) -> str | None:
    """Look up a key in the user data of a Lucene commit, which consists of length-prefixed strings.

    The user data is at the end of the file. Searching backward avoids parsing the segment list, whose layout depends on
    the release.
    """
    position = content.rfind(bytes([len(key)]) + key)
    if position < 0:
        return None
    reader = ByteReader(content, position + 1 + len(key))
    return reader.read_text(reader.read_byte())


def _to_release(parsed: tuple[EngineKind, Version] | None) -> EngineRelease | None:
    return EngineRelease(*parsed) if parsed else None
