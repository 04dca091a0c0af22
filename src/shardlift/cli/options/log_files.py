"""A reader for log files, which logrotate may have compressed."""

from collections.abc import Iterator
from pathlib import Path

lazy from xopen import xopen


def read_log_lines(file: Path, size_max: int) -> Iterator[bytes]:
    """Yield the lines of a file or a pipe, truncated to `size_max` bytes. Raises OSError.

    Each complete line ends with LF, except possibly the last. The caller decodes the lines, so that an error can give
    the line number.
    """
    try:
        # Latin-1 preserves each byte, and text mode converts the line endings.
        with file.open("rb") as raw, xopen(raw, encoding="latin-1", threads=0) as source:
            while line := source.readline(size_max):
                # logrotate's copytruncate and a power failure leave zeros. A truncated line keeps its length.
                yield (line.lstrip("\0") if len(line) < size_max else line).encode("latin-1")
                while line and not line.endswith("\n"):
                    line = source.readline(size_max)
    except OSError:
        raise
    except Exception as error:  # each decompressor has its own exception classes
        raise OSError(f"decompression failed: {error}") from error
