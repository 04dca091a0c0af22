"""Draw the terminal for the manual: one moment of `shardlift upgrade --watch` on a simulated cluster."""

from __future__ import annotations

import io
import os
import pty
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from rich.console import Console
from rich.text import Text

TARGET = Path(__file__).parents[1] / "docs" / "images" / "terminal.svg"
CREATE = "cluster create books --driver sim --image opensearch:2.19.4 --zones a,b,c --data 20GiB --speed 2"
UPGRADE = "upgrade books --to opensearch:3.8.0 --watch"
MOMENT = r"(?=.*2 of 3)(?=.*Node start +RUNNING)"
COLUMNS = 118
# A live view moves the cursor up and erases lines before it draws them again.
REDRAWN = re.compile(r"(?:\r?\x1b\[(?:1A|2K))+")
# A picture in a repository may load no font.
WEB_FONT = re.compile(r"@font-face \{.*?\}\n", re.DOTALL)


def draw(command: str, output: str, pattern: str) -> str:
    """Return the SVG of the last update that matches the pattern. `output` is what the terminal received."""
    moments = [Text.from_ansi(part.strip()) for part in REDRAWN.split(output.replace("\r\n", "\n"))]
    moment = [one for one in moments if re.search(pattern, one.plain, re.DOTALL)][-1]
    console = Console(record=True, width=COLUMNS, file=io.StringIO(), force_terminal=True, color_system="truecolor")
    console.print(Text(f"$ {command}\n", style="bold"))
    console.print(moment, soft_wrap=True)
    return WEB_FONT.sub("", console.export_svg(title="shardlift"))


def main() -> None:
    seen = bytearray()

    def read(terminal: int) -> bytes:
        data = os.read(terminal, 65_536)
        seen.extend(data)
        return data

    with tempfile.TemporaryDirectory() as home:
        os.environ |= {"SHARDLIFT_HOME": home, "COLUMNS": str(COLUMNS), "LINES": "40", "TERM": "xterm-256color"}
        program = str(Path(sys.executable).with_name("shardlift"))
        subprocess.run([program, *CREATE.split()], check=True)
        pty.spawn([program, *UPGRADE.split()], read)
    TARGET.write_text(draw(f"shardlift {UPGRADE}", seen.decode("utf-8", "replace"), MOMENT), "utf-8")


if __name__ == "__main__":
    main()
