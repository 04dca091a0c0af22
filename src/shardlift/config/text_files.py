"""Readers for text and secret files. They must be UTF-8, with or without a byte order mark."""

import re
import sys
from pathlib import Path
from typing import Any
lazy import tomllib

from shardlift.errors import UsageError

TEXT_MAX_BYTES = 1 << 20
# UTF-16 without a byte order mark can be valid UTF-8. In that case, Cyrillic or Greek text has these instead of NUL.
_CONTROL = re.compile(r"[\x01-\x08]")


def decode_text(content: bytes, errors: str = "strict", first_line: int = 1) -> str:
    """Decode UTF-8 and strip its byte order mark. Raises UnicodeError with the first unreadable line.

    Pass `errors="replace"` only if the caller rejects U+FFFD in the text that it uses.
    """
    if b"\0" in content:
        number = first_line + content.count(b"\n", 0, content.index(b"\0"))
        raise UnicodeError(f"line {number} has a NUL byte, as in a UTF-16 or binary file")
    try:
        return content.decode("utf-8-sig", errors)
    except UnicodeDecodeError as error:
        number = first_line + error.object.count(b"\n", 0, error.start)
        raise UnicodeError(f"line {number} is not UTF-8") from None


def parse_toml(content: bytes) -> dict[str, Any]:
    """Parse the content of a TOML file. Raises ValueError if it is invalid."""
    try:
        return tomllib.loads(decode_text(content))
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def parse_secret(content: bytes, file: str, field: str) -> str:
    """Return the single line of a secret file. Raises UsageError, which never includes any of the secret."""
    try:
        lines = [line.strip() for line in decode_text(content).splitlines() if line.strip()]
    except ValueError as error:
        raise UsageError(
            f"the secret in {file} cannot be read: {error}", field=field, value=file, remedy="save the file as UTF-8"
        ) from None
    if len(lines) != 1:
        state = f"has {len(lines)} lines, but a secret must be one line" if lines else "is empty"
        raise UsageError(f"{file} {state}", field=field, value=file, remedy="put only the secret in the file")
    if _CONTROL.search(lines[0]):
        raise UsageError(
            f"the secret in {file} has control characters, as in a UTF-16 or binary file",
            field=field,
            value=file,
            remedy="save the file as UTF-8",
        )
    return lines[0]


def read_file_or_stdin(file: str | Path, field: str, size_max: int = TEXT_MAX_BYTES) -> bytes:
    """Read a file, or standard input for `-`. Raises UsageError if it is unreadable or too large."""
    try:
        if str(file) == "-":
            content = sys.stdin.buffer.read(size_max + 1)
        else:
            with Path(file).expanduser().open("rb") as source:
                content = source.read(size_max + 1)
    except OSError as error:
        raise UsageError(
            f"{file} cannot be read: {error.strerror}", field=field, value=str(file), remedy="specify a readable file"
        ) from None
    if len(content) > size_max:
        raise UsageError(
            f"{file} is larger than {size_max} bytes",
            field=field,
            value=str(file),
            remedy="check that you specified the correct file",
        )
    return content
