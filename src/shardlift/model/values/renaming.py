"""Renaming of restored indices.

The engines rename with a Java regular expression. Shardlift must know the new names in advance, so it only accepts
literal text with at most one wildcard group.
"""

import re
from dataclasses import dataclass

from shardlift.model.values import InvalidValueError

_LENGTH_MAX = 255
_TEXT = re.compile(r"[\w.-]*")
_GROUPS = ("(.+)", "(.*)")


@dataclass(frozen=True, slots=True)
class RenamePattern:
    """A search-and-replace rule for renaming restored indices.

    The pattern consists of a literal prefix (`before`), a wildcard group (`group`) and a literal suffix (`after`).
    `at_start` and `at_end` anchor it to the start and end of the name. In `replacement`, `$1` stands for the text that
    the group matched. An empty replacement leaves all names unchanged.
    """

    before: str = ""
    group: str = ""
    after: str = ""
    replacement: str = ""
    at_start: bool = False
    at_end: bool = False

    @classmethod
    def from_template(cls, text: str) -> RenamePattern:
        """Parse a template such as `restored-*`, where `*` is the original name. Raises InvalidValueError."""
        if not text:
            return cls()
        if len(text) > _LENGTH_MAX or not _is_valid_literal(text.replace("*", "")):
            raise InvalidValueError(
                "this is not a valid index name", "use lowercase letters, digits, - and _, and * for the old name"
            )
        return cls("", _GROUPS[0], "", text.replace("*", "$1"), at_start=True, at_end=True)

    @classmethod
    def from_java_regex(cls, pattern: str, replacement: str) -> RenamePattern:
        """Parse a pattern such as `logs-(.+)` and a replacement such as `old-$1`.

        Dots outside the group are literal. Raises InvalidValueError.
        """
        if not pattern and not replacement:
            return cls()
        inner = pattern.removeprefix("^").removesuffix("$").replace("\\.", ".")
        before, group, after = inner.partition(
            next((candidate for candidate in _GROUPS if candidate in inner), _GROUPS[0])
        )
        texts = before, after, replacement.replace("$1", "") if group else replacement
        if not (
            inner and replacement and len(inner + replacement) <= 2 * _LENGTH_MAX and all(map(_is_valid_literal, texts))
        ):
            raise InvalidValueError(
                "Shardlift cannot predict the resulting names, so it could overwrite an index",
                "specify a pattern with at most one (.+), such as logs-(.+), and a replacement such as old-$1",
            )
        at_start = pattern.startswith("^") or not before  # otherwise Java would match (.*) again at the end
        return cls(before, group, after, replacement, at_start, pattern.endswith("$"))

    @property
    def pattern(self) -> str:
        """The Java regular expression that matches the same names as `apply`."""
        before, after = (text.replace(".", "\\.") for text in (self.before, self.after))
        return f"{'^' * self.at_start}{before}{self.group}{after}{'$' * self.at_end}"

    def apply(self, name: str) -> str:
        """Return the new index name, or the original name if it does not match."""
        if not self.replacement:
            return name
        if not (self.group or self.at_start or self.at_end):
            return name.replace(self.before, self.replacement)
        start = name.rfind(self.before) if not (self.group or self.at_start) else name.find(self.before)
        inside = start + len(self.before)
        end = name.rfind(self.after, inside + (self.group == _GROUPS[0])) if self.group else inside
        rest = name[end + len(self.after) :]
        if start < 0 or end < 0 or (self.at_start and start) or (self.at_end and rest):
            return name
        return name[:start] + self.replacement.replace("$1", name[inside:end]) + rest


def _is_valid_literal(text: str) -> bool:
    return bool(_TEXT.fullmatch(text)) and text == text.lower()
