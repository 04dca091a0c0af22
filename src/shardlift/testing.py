"""Public helpers for testing your automation: the emulator and its pytest fixture."""

from shardlift.emulator.plugin import css_emulator
from shardlift.emulator.testing import Emulator, emulator

__all__ = ["Emulator", "css_emulator", "emulator"]
