"""For tests of your automation: the emulator, and its fixture for pytest."""

from shardlift.emulator.testing import Emulator, css_emulator, emulator

__all__ = ["Emulator", "css_emulator", "emulator"]
