"""A reader for the tables in the manual."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def rows(document: str, first: str) -> list[list[str]]:
    """Cells of the table rows whose first cell matches."""
    lines = (ROOT / document).read_text("utf-8").splitlines()
    # A bar behind a backslash is one in a cell.
    cells = [[cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines if line.startswith("|")]
    return [row for row in cells if re.fullmatch(first, row[0])]
