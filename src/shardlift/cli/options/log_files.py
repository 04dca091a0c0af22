"""Opening of log files, which logrotate may have compressed and a Windows shell may have re-encoded."""

import gzip
import io
import re
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

from shardlift.config.text_files import detect_wide_encoding

_HEAD_BYTES = 16
_BZIP2 = re.compile(rb"BZh[1-9](?:1AY&SY|\x17rE8P\x90)")
_UNSUPPORTED = {b"\x28\xb5\x2f\xfd": "zstd", b"\x04\x22\x4d\x18": "lz4", b"PK\x03\x04": "zip", b"7z\xbc\xaf": "7z"}


@contextmanager
def open_log_file(file: Path, encoding: str) -> Iterator[io.TextIOWrapper]:
    """Open a text file, and detect its compression from its content. Raises OSError, also while it is being read.

    `encoding` applies unless the file is UTF-16 or UTF-32. Undecodable bytes are replaced.
    """
    with file.open("rb") as raw, _decompress(raw) as plain:
        source = io.BufferedReader(cast("io.RawIOBase", plain))
        wide = detect_wide_encoding(source.peek(_HEAD_BYTES)[:_HEAD_BYTES])
        with io.TextIOWrapper(source, wide or encoding, errors="replace") as text:
            yield text


@contextmanager
def _decompress(raw: io.BufferedReader) -> Iterator[io.BufferedIOBase]:
    head = raw.peek(_HEAD_BYTES)
    if name := next((name for mark, name in _UNSUPPORTED.items() if head.startswith(mark)), None):
        raise OSError(f"it is compressed with {name}, so you must decompress it first")
    corruption: tuple[type[Exception], ...] = (EOFError, zlib.error, gzip.BadGzipFile)
    try:
        if head.startswith(b"\x1f\x8b"):
            yield gzip.GzipFile(fileobj=raw)
        elif _BZIP2.match(head):
            import bz2  # noqa: PLC0415 - some builds of Python lack it

            yield bz2.BZ2File(raw)
        elif head.startswith(b"\xfd7zXZ\x00"):
            import lzma  # noqa: PLC0415 - as above

            corruption += (lzma.LZMAError,)
            with lzma.LZMAFile(raw) as plain:
                yield plain
        else:
            yield raw
    except ImportError as error:
        raise OSError(f"this Python lacks the module {error.name}, so you must decompress it first") from None
    except corruption as error:
        raise OSError(f"its compressed data is corrupt: {error}") from None
