"""The security filters that hide documents or fields from the account that Shardlift uses."""

import re
from dataclasses import dataclass
from enum import StrEnum
from fnmatch import fnmatchcase

# Both engines also accept regular expressions, date math and user attributes, which Shardlift does not evaluate.
_WILDCARD_PATTERN = re.compile(r"[\w.*?][\w.*?+-]*")


class FilterKind(StrEnum):
    DOCUMENTS = "document-level security"
    FIELDS = "field-level security"
    MASKING = "field masking"


@dataclass(frozen=True, slots=True)
class ReadFilter:
    """A security filter on the account. `role` is empty on Elasticsearch, which reports only merged privileges."""

    kind: FilterKind
    patterns: tuple[str, ...]
    role: str = ""

    def can_match(self, names: tuple[str, ...]) -> bool:
        """Return whether the filter might apply to any of the given index or alias names.

        Patterns that Shardlift cannot evaluate are assumed to match, so a result of False is certain.
        """
        return any(
            not _WILDCARD_PATTERN.fullmatch(pattern) or any(fnmatchcase(name, pattern) for name in names)
            for pattern in self.patterns
        )

    def __str__(self) -> str:
        return f"{self.kind} on {', '.join(self.patterns)}" + (f" in the role {self.role}" if self.role else "")


@dataclass(frozen=True, slots=True)
class ReadFilters:
    """The account's security filters, as reported by the engine. An unsecured cluster has none.

    `unknown_reason`: why there may be more filters than those in `known`, or empty if the list is complete.
    `unreadable_roles`: the account's roles whose definitions it cannot read.
    """

    known: tuple[ReadFilter, ...] = ()
    unknown_reason: str = ""
    unreadable_roles: tuple[str, ...] = ()
