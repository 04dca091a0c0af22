"""Parsing of an engine's build date, from the response to `GET /` or from the manifest of one of its JAR files."""

import re
import struct
import zlib
from datetime import date, datetime
from zipfile import ZIP_DEFLATED

JAR_HEAD_BYTES = 4096
"""The part of a JAR file that hosts send, because they may lack `unzip`. The manifest is its first file."""

_MANIFEST = b"META-INF/MANIFEST.MF"
_MANIFEST_MAX_BYTES = 65_536
_LOCAL_HEADER = struct.Struct("<8xH18xH")  # precedes a name in a zip file: compression method, size of the extra field
_BUILD_DATE = re.compile(rb"(?m)^Build-Date: (\S+)\r?\n")


def parse_build_date(timestamp: str) -> date | None:
    """Return the day of a build timestamp, or None if it is invalid. A custom build can report `unknown`."""
    try:
        return datetime.fromisoformat(timestamp).date()
    except ValueError:
        return None


def parse_jar_build_date(head: bytes) -> date | None:
    """Return the build date in the first bytes of a JAR file, or None if they contain none."""
    before, name, after = head.partition(_MANIFEST)
    if not name or len(before) < _LOCAL_HEADER.size:
        return None
    method, extra_bytes = _LOCAL_HEADER.unpack(before[-_LOCAL_HEADER.size :])
    manifest = after[extra_bytes:]
    if method == ZIP_DEFLATED:
        try:
            manifest = zlib.decompressobj(-zlib.MAX_WBITS).decompress(manifest, _MANIFEST_MAX_BYTES)
        except zlib.error:
            return None
    match = _BUILD_DATE.search(manifest)
    return parse_build_date(match[1].decode(errors="replace")) if match else None
