"""A reader for the `--queries` file or pipe.

The input is streamed, so memory use stays low even for a very large search slow log.
"""

import re
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

from shardlift.cli.display.output import print_notice
from shardlift.cli.options.log_files import open_log_file
from shardlift.comparison.parsers.entries import FILE_BYTES_MAX
from shardlift.comparison.parsers.sampling import LogSampler, join_log_entries
from shardlift.errors import UsageError
from shardlift.messages.formatting import format_size

_LINE_MAX = 4 << 20
# In Western text, accented letters occur alone or in pairs, within words. Other scripts decode to longer runs.
_ACCENTS = re.compile(rb"(?<=[A-Za-z])[\xc0-\xff][\xdf-\xff]?|[\xc0-\xff](?=[A-Za-z])")


def read_query_file(file: Path) -> dict[str, Any]:
    """Read a query file and return the fields for the comparison request. Raises UsageError if it is unusable."""

    def make_error(problem: str, remedy: str) -> UsageError:
        return UsageError(f"{file} {problem}", field="--queries", value=str(file), remedy=remedy)

    sampler = LogSampler()
    other_bytes = 0
    try:
        for line, size_bytes in join_log_entries(_read_lines(file)):
            other_bytes += 0 if sampler.add(line) else size_bytes
            if other_bytes > FILE_BYTES_MAX:
                problem = f"has more than {format_size(FILE_BYTES_MAX)} that are not slow log entries"
                raise make_error(problem, "keep a few searches of each kind")
    except OSError as error:
        raise make_error(f"cannot be read: {error.strerror or error}", "specify a file with searches") from None
    sampling = {"gaps": list(sampler.gaps.items()), "skipped": [asdict(omission) for omission in sampler.omissions]}
    return {"queries": "\n".join(sampler.sampled_lines), **({"sampling": sampling} if sampler.gaps else {})}


def _read_lines(file: Path) -> Iterator[tuple[str, int]]:
    """Yield a (line, size) pair for each line of the file.

    The size is in bytes, or in characters for a UTF-16 or UTF-32 file. Oversized lines are truncated.
    """
    has_guessed = False
    with open_log_file(file, "latin-1") as text:
        wide = text.encoding != "latin-1"
        while line := text.readline(_LINE_MAX):
            decoded, is_guess = (line, False) if wide else _decode_line(line.encode("latin-1"))
            if is_guess and not has_guessed:
                has_guessed = True
                print_notice(f"{file} is not UTF-8; assuming Windows-1252 for accented letters", lead="note: ")
            yield decoded.removesuffix("\n"), len(line)
            while line and not line.endswith("\n"):
                line = text.readline(_LINE_MAX)


def _decode_line(line: bytes) -> tuple[str, bool]:
    """Return the text, and whether its encoding is a guess.

    Text in an unknown encoding gets replacement characters, so that its query is not compared.
    """
    try:
        return line.decode("utf-8-sig"), False
    except UnicodeError:
        is_western = _ACCENTS.sub(b"", line).isascii()
        return line.decode("cp1252" if is_western else "utf-8", errors="replace"), is_western
