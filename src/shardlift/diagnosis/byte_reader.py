"""Bounds-checked reading of untrusted binary data."""


class FormatError(ValueError):
    """A file is truncated, corrupt or in an unknown format."""


class ChecksumError(FormatError):
    """A file does not match its checksum."""


class ByteReader:
    """A cursor over bytes. Every method raises FormatError instead of reading past the end."""

    def __init__(self, data: bytes, position: int = 0) -> None:
        self._data = data
        self._position = position

    def read(self, count: int) -> bytes:
        start = self._position
        if not 0 <= count <= len(self._data) - start:
            raise FormatError("it is truncated")
        self._position += count
        return self._data[start : self._position]

    def read_byte(self) -> int:
        return self.read(1)[0]

    def read_text(self, count: int) -> str:
        return self.read(count).decode(errors="replace")

    def read_text_until(self, terminator: int) -> str:
        text = self.read_text(self._data.find(terminator, self._position) - self._position)
        self.read_byte()
        return text
