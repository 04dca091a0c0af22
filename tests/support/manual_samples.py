"""Recorded program output in the manual: the text block that follows `<!-- recorded: NAME -->` in a page."""

import re
from pathlib import Path

from tests.support.manual_scripts import parse_shell_blocks

DOCS = Path(__file__).parents[2] / "docs"


def _find_sample(page: str, name: str) -> re.Match[str]:
    match = re.search(rf"(?ms)^<!-- recorded: {name} -->\n+```text\n(.*?)^```$", (DOCS / page).read_text("utf-8"))
    assert match, f"docs/{page} has no sample named {name}"
    return match


def read_sample(page: str, name: str) -> str:
    return _find_sample(page, name)[1].rstrip()


def write_sample(page: str, name: str, text: str) -> None:
    match = _find_sample(page, name)
    lines = "".join(f"{line.rstrip()}\n" for line in text.rstrip().splitlines())
    (DOCS / page).write_text(match.string[: match.start(1)] + lines + match.string[match.end(1) :], "utf-8")


def list_printed_commands(page: Path) -> list[str]:
    """Return the arguments of each unindented `shardlift` command for a real cluster, without its comment."""
    text = "".join(block.text for block in parse_shell_blocks(page) if block.is_skipped)
    return re.findall(r"(?m)^shardlift (.*?)(?: +#.*)?$", text)
