"""The data type for a setting whose default differs between two releases."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ChangedDefault:
    """A setting with its default in the current and the target release.

    `old`: None if the current release lacks the setting.
    `effect`: what an application or operator will notice, or empty if no effect is known.
    """

    setting: str
    old: str | None
    new: str
    effect: str = ""

    @property
    def description(self) -> str:
        new = _format_value(self.new)
        values = f"new setting, {new}" if self.old is None else f"was {_format_value(self.old)}, becomes {new}"
        change = f"{self.setting} ({values})"
        return f"{change}: {self.effect}" if self.effect else change


def _format_value(value: str) -> str:
    """Format a value for display. A list gets spaces, so that it can wrap."""
    return f"[{value.replace(',', ', ')}]" if "," in value else value or "empty"
