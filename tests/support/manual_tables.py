"""A reader for the tables in the manual."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def read_table_rows(document: str, first: str) -> list[list[str]]:
    """Return the cells of each Markdown table row whose first cell matches the pattern."""
    lines = (ROOT / document).read_text("utf-8").splitlines()
    # An escaped pipe is part of the cell's content.
    cells = [[cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines if line.startswith("|")]
    return [row for row in cells if re.fullmatch(first, row[0])]
