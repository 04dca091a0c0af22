"""An operator's configuration file, translated for another release, with a diff and notes about the changes."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from difflib import unified_diff

from shardlift.errors import DriverError

_CHARACTERS_MAX = 128 * 1024  # ruamel parses about 20,000 characters per second
_SECRET = re.compile(r"((?:password|passphrase|secret|token)[^\s:=]{0,64}[ \t]*[:=][ \t]*)\S[^\r\n]*", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class ConfigChange:
    """The new content of a configuration file, with a description of the changes.

    `diff` is a unified diff with passwords masked, empty if nothing changes. `notes` has one instruction for each of
    the operator's lines that Shardlift changes, such as "jvm.options: remove ...", so that they can repeat the edit.
    """

    content: bytes
    diff: str
    notes: tuple[str, ...]

    @classmethod
    def from_texts(cls, file: str, before: str, after: str, notes: Iterable[str]) -> ConfigChange:
        lines = unified_diff(
            redact_config(before).splitlines(), redact_config(after).splitlines(), file, f"{file} (new)", lineterm=""
        )
        return cls(encode_config(after), "\n".join(lines), tuple(notes))


def decode_config(content: bytes) -> str:
    """Decode a file in any ASCII-compatible encoding. `encode_config` restores the original bytes."""
    return content.decode("utf-8", "surrogateescape")


def encode_config(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def redact_config(text: str) -> str:
    """Return configuration text for display, with password values masked."""
    return _SECRET.sub(r"\1***", encode_config(text).decode("utf-8", "replace"))


def require_within_size_limit(text: str, file: str) -> None:
    if len(text) > _CHARACTERS_MAX:
        raise DriverError(
            f"{file} has {len(text)} characters, and the limit is {_CHARACTERS_MAX}",
            remedy="shorten it, then try again",
        )
