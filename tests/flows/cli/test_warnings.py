"""Tests that library warnings, which are meant for developers, are shown only on request."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

_PROGRAM = """
import sys, warnings
from shardlift.cli import main
sys.argv = ["shardlift", "--version"]
try:
    main()
finally:
    warnings.warn("DSA is deprecated", UserWarning)
"""


def test_library_warnings_are_hidden_by_default() -> None:
    for options, shown in (((), False), (("-W", "default"), True)):
        command = [sys.executable, *options, "-c", _PROGRAM]
        result = subprocess.run(command, capture_output=True, text=True, check=True)
        assert result.stdout.startswith("shardlift ")
        assert ("DSA is deprecated" in result.stderr) == shown
