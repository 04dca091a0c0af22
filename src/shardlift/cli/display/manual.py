"""Reflowing of manual pages for the terminal. Rich's Markdown renderer is not used because it wraps commands."""

import re
from itertools import takewhile

from rich.console import Console
from rich.text import Text

from shardlift.cli.display.layout import OutputBuffer

_WIDTH_MAX = 120  # the line length of the Markdown source
_ITEM = re.compile(r"(?:-|\d+\.) ")
_CELL_END = re.compile(r"(?<!\\)\|")


def print_table_of_contents(topics: dict[str, dict[str, str]], console: Console) -> None:
    """Print the name and title of each page, by topic."""
    output = OutputBuffer(console)
    width = max(len(name) for titles in topics.values() for name in titles)
    for topic, titles in topics.items():
        output.text(topic, style="bold")
        for name, title in titles.items():
            output.text(title, indent=2, lead=Text(f"{name:<{width}}  ", "cyan"))
        output.add_blank_line()
    output.text("Show a page with `shardlift docs PAGE`. Start with `shardlift docs tutorial`.")
    output.text("For maintainers: `shardlift docs dev/README`").print()


def print_manual_page(page: str, console: Console) -> None:
    """Print a Markdown page with its markup intact, rewrapped to the terminal width."""
    output = OutputBuffer(console)
    output.width = min(output.width, _WIDTH_MAX)
    for at, part in enumerate(page.split("```")):
        if at % 2:
            for line in part.rstrip().splitlines()[1:]:  # skip the language tag
                output.command(line)
        else:
            for block in filter(str.strip, part.split("\n\n")):
                _add_block(output.add_blank_line(), block.strip().splitlines())
        output.add_blank_line()
    output.print()


def _add_block(output: OutputBuffer, lines: list[str]) -> None:
    if lines[0].startswith("|"):
        table = list(takewhile(lambda line: line.startswith("|"), lines))
        head, _, *rows = ([cell.strip() for cell in _CELL_END.split(line)[1:-1]] for line in table)
        output.add_table(head, rows).add_blank_line()
        lines = lines[len(table) :]
    paragraphs: list[str] = []
    for line in lines:
        if not paragraphs or _ITEM.match(line) or paragraphs[-1].startswith("#"):
            paragraphs.append(line)
        else:
            paragraphs[-1] += f" {line.strip()}"
    for paragraph in paragraphs:
        lead = item[0] if (item := _ITEM.match(paragraph)) else ""
        output.text(paragraph.removeprefix(lead), lead=lead, style="bold" if paragraph.startswith("#") else "")
