"""A reader for the `--queries` file or pipe.

The input is streamed, so memory use stays low even for a very large search slow log.
"""

from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

from shardlift.cli.options.log_files import read_log_lines
from shardlift.comparison.parsers.entries import FILE_BYTES_MAX
from shardlift.comparison.parsers.sampling import LogSampler, join_log_entries
from shardlift.config.text_files import decode_text
from shardlift.errors import UsageError
from shardlift.messages.formatting import format_size

_LINE_MAX_BYTES = 4 << 20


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
    except UnicodeError as error:
        raise make_error(f"cannot be read: {error}", "save the file as UTF-8") from None
    sampling = {"gaps": list(sampler.gaps.items()), "skipped": [asdict(omission) for omission in sampler.omissions]}
    return {"queries": "\n".join(sampler.sampled_lines), **({"sampling": sampling} if sampler.gaps else {})}


def _read_lines(file: Path) -> Iterator[tuple[str, int]]:
    """Yield the text of each line and its size in bytes. Oversized lines are truncated."""
    for number, line in enumerate(read_log_lines(file, _LINE_MAX_BYTES), 1):
        errors = "replace" if len(line) == _LINE_MAX_BYTES else "strict"  # the truncation can split a character
        yield decode_text(line, errors, number).removesuffix("\n"), len(line)
