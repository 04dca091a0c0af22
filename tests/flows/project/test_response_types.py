"""The CLI's response types are current, and mypy rejects a field that the server does not send."""

import subprocess
import sys
from pathlib import Path

import pytest

from tools.response_types import STUB_FILE, format_stub

pytestmark = pytest.mark.slow

_ROOT = Path(__file__).parents[3]
_PROGRAM = """
from typing import TypedDict

class Task(TypedDict):
    status: str

def read(task: Task) -> None:
    task.get("status")
    task.get("statsu")
"""


def test_response_types_are_up_to_date() -> None:
    assert STUB_FILE.read_text("utf-8") == format_stub(), "run `make docs`"


def test_mypy_rejects_a_misspelled_optional_field(tmp_path: Path) -> None:
    (program := tmp_path / "program.py").write_text(_PROGRAM)
    command = [sys.executable, "-m", "mypy", f"--cache-dir={tmp_path}", str(program)]
    output = subprocess.run(command, cwd=_ROOT, capture_output=True, text=True, check=False).stdout
    (error,) = (line for line in output.splitlines() if ": error: " in line)
    assert '"statsu"' in error
