"""For tests of your automation: the emulator, and its fixture for pytest."""

from shardlift.emulator.plugin import css_emulator
from shardlift.emulator.testing import Emulator, emulator

__all__ = ["Emulator", "css_emulator", "emulator"]
