"""A decoder for SMILE, the binary form of JSON in which the engines store their metadata.

Python has no maintained decoder. This one follows https://github.com/FasterXML/smile-format-specification, but omits
what the decoded fields never contain: shared values, floating-point and big numbers, and binary data.
"""

from shardlift.diagnosis.byte_reader import ByteReader, FormatError

_HEADER = b":)\n"
_DEPTH_MAX = 20
_SHARED_KEYS_MAX = 1024
_INTEGER_BYTES_MAX = 10
_START_ARRAY, _END_ARRAY, _START_OBJECT, _END_OBJECT, _END_OF_STRING = range(0xF8, 0xFD)

_LITERALS = {0x20: "", 0x21: None, 0x22: False, 0x23: True}
_INTEGERS = (0x24, 0x25)
_ASCII_STRINGS = range(0x40, 0x80)
_UNICODE_STRINGS = range(0x80, 0xC0)
_SMALL_INTEGERS = range(0xC0, 0xE0)
_LONG_STRINGS = (0xE0, 0xE4)

_EMPTY_KEY = 0x20
_LONG_KEY_REFERENCES = range(0x30, 0x34)
_LONG_KEY = 0x34
_KEY_REFERENCES = range(0x40, 0x80)
_ASCII_KEYS = range(0x80, 0xC0)
_UNICODE_KEYS = range(0xC0, 0xF8)


def decode_smile(reader: ByteReader, *, last_key: str | None = None) -> object:
    """Decode one document. Raises FormatError if it is invalid.

    Decoding ends after the value of `last_key`, so the rest of the document may be missing.
    """
    if reader.read(len(_HEADER)) != _HEADER:
        raise FormatError("it is not in the SMILE format")
    reader.read_byte()  # the format version and options
    return _Decoder(reader, last_key).read_value(reader.read_byte(), 0)


class _Decoder:
    def __init__(self, reader: ByteReader, last_key: str | None) -> None:
        self._reader = reader
        self._last_key = last_key
        self._is_finished = False
        self._shared_keys: list[str] = []

    def read_value(self, token: int, depth: int) -> object:
        if depth > _DEPTH_MAX:
            raise FormatError("it is nested too deeply")
        if token == _START_OBJECT:
            return self._read_object(depth + 1)
        if token == _START_ARRAY:
            return self._read_array(depth + 1)
        return self._read_scalar(token)

    def _read_object(self, depth: int) -> dict[str, object]:
        fields = {}
        while not self._is_finished and (token := self._reader.read_byte()) != _END_OBJECT:
            key = self._read_key(token)
            fields[key] = self.read_value(self._reader.read_byte(), depth)
            self._is_finished |= key == self._last_key
        return fields

    def _read_array(self, depth: int) -> list[object]:
        items = []
        while not self._is_finished and (token := self._reader.read_byte()) != _END_ARRAY:
            items.append(self.read_value(token, depth))
        return items

    def _read_scalar(self, token: int) -> object:
        if token in _LITERALS:
            return _LITERALS[token]
        if token in _INTEGERS:
            return _decode_zigzag(self._read_unsigned())
        if token in _SMALL_INTEGERS:
            return _decode_zigzag(token - _SMALL_INTEGERS.start)
        if token in _ASCII_STRINGS:
            return self._reader.read_text(token - _ASCII_STRINGS.start + 1)
        if token in _UNICODE_STRINGS:
            return self._reader.read_text(token - _UNICODE_STRINGS.start + 2)
        if token in _LONG_STRINGS:
            return self._reader.read_text_until(_END_OF_STRING)
        raise FormatError(f"it has the unexpected token {token:#x}")

    def _read_key(self, token: int) -> str:
        if token == _EMPTY_KEY:
            return ""
        if token in _KEY_REFERENCES:
            return self._get_shared_key(token - _KEY_REFERENCES.start)
        if token in _LONG_KEY_REFERENCES:
            return self._get_shared_key((token - _LONG_KEY_REFERENCES.start) << 8 | self._reader.read_byte())
        if token in _ASCII_KEYS:
            key = self._reader.read_text(token - _ASCII_KEYS.start + 1)
        elif token in _UNICODE_KEYS:
            key = self._reader.read_text(token - _UNICODE_KEYS.start + 2)
        elif token == _LONG_KEY:
            key = self._reader.read_text_until(_END_OF_STRING)
        else:
            raise FormatError(f"it has the unexpected token {token:#x}")
        if len(self._shared_keys) == _SHARED_KEYS_MAX:
            self._shared_keys.clear()
        self._shared_keys.append(key)
        return key

    def _get_shared_key(self, number: int) -> str:
        if number >= len(self._shared_keys):
            raise FormatError("it refers to an unknown key")
        return self._shared_keys[number]

    def _read_unsigned(self) -> int:
        """Read an integer with seven bits per byte. The last byte has its high bit set, and holds only six."""
        number = 0
        for _ in range(_INTEGER_BYTES_MAX):
            byte = self._reader.read_byte()
            if byte & 0x80:
                return number << 6 | byte & 0x3F
            number = number << 7 | byte
        raise FormatError("it has an oversized number")


def _decode_zigzag(number: int) -> int:
    return number >> 1 ^ -(number & 1)
