"""A reader for `tests/data/weakened_guards.toml`, which lists injected bugs and the fast tests that catch them."""

import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src/shardlift"


@dataclass(frozen=True)
class WeakenedGuard:
    """An entry of the list. The comment at the top of the list describes its fields."""

    row: str
    bug: str
    file: str
    original: str
    weakened: str
    test: str

    def weaken_source(self) -> str:
        """Return the content of the source file, with the bug injected."""
        source = (PACKAGE / self.file).read_text("utf-8")
        assert source.count(self.original) == 1, f"{self.file} must contain {self.original!r} once: update {self.bug!r}"
        return source.replace(self.original, self.weakened)


WEAKENED_GUARDS = tuple(
    WeakenedGuard(**entry)
    for entry in tomllib.loads((ROOT / "tests/data/weakened_guards.toml").read_text("utf-8"))["guard"]
)
