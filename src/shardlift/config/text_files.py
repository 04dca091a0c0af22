"""Readers for text and secret files that handle byte order marks, UTF-16 and Latin-1 comments."""

import codecs
import sys
from pathlib import Path
from typing import Any
lazy import tomllib

from shardlift.errors import UsageError

TEXT_MAX_BYTES = 1 << 20
_BOM_ENCODINGS = {
    codecs.BOM_UTF32_LE: "utf-32",  # must precede UTF-16, whose mark is a prefix of this one
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


def decode_text(content: bytes, comment: str | None = None) -> str:
    """Decode file content and strip its byte order mark. Raises ValueError with the first unreadable line.

    `comment` is the format's comment marker. Comments may be in any ASCII-compatible encoding.
    """
    if encoding := "utf-8-sig" if content.startswith(codecs.BOM_UTF8) else detect_wide_encoding(content):
        return _decode_bytes(content, encoding)
    return "".join(
        _decode_line(number, line, comment) for number, line in enumerate(content.splitlines(keepends=True), 1)
    )


def detect_wide_encoding(content: bytes) -> str | None:
    """Return the codec for UTF-16 or UTF-32 text, or None for other content."""
    for mark, encoding in _BOM_ENCODINGS.items():
        if content.startswith(mark):
            return encoding
    if len(content) > 1 and any(content):  # after logrotate's copytruncate, a file can start with zeros
        if not any(content[1::2]):
            return "utf-16-le"
        if not any(content[::2]):
            return "utf-16-be"
    return None


def parse_toml(content: bytes) -> dict[str, Any]:
    """Parse the content of a TOML file. Raises ValueError if it is invalid."""
    try:
        return tomllib.loads(decode_text(content, "#"))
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


def _decode_bytes(content: bytes, encoding: str) -> str:
    try:
        return content.decode(encoding)
    except UnicodeDecodeError:
        raise ValueError(
            f"it starts with a {encoding.removesuffix('-sig')} byte order mark, but the rest is in a different encoding"
        ) from None


def _decode_line(number: int, line: bytes, comment: str | None) -> str:
    try:
        return line.decode()
    except UnicodeDecodeError:
        text, marker, rest = line.partition(comment.encode()) if comment else (line, b"", b"")
        if marker and text.isascii() and text.count(b'"') % 2 == 0:  # otherwise the marker may be inside a value
            return (text + marker).decode() + rest.decode("latin-1")
        raise ValueError(f"line {number} is not UTF-8") from None
