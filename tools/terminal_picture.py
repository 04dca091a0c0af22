"""Record `shardlift upgrade --watch` on a simulated cluster in a pseudo-terminal, and save it as an animated SVG.

The frames are stacked vertically, and a CSS animation scrolls them through the viewport. Without animation, one still
frame is shown.
"""

import os
import re
import tempfile
import time
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from html import escape
from itertools import pairwise
from pathlib import Path
from threading import Thread

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from tests.support.terminal import run_in_terminal, split_screens

TARGET = Path(__file__).parents[1] / "docs" / "images" / "terminal.svg"
# At a higher speed, a node can restart between two polls of the cluster health.
CREATE = "cluster create prod --driver sim --image opensearch:2.19.4 --zones a,b,c --data 64MiB --speed 1"
UPGRADE = "upgrade prod --to 3.4 --watch"
STILL = r"(?=.*node 2 of 3)(?=.*Node start)(?=.*yellow)"
COLUMNS = 84
FRAME_S = 0.25
END_S = 4.0
REDRAW_GAP_S = 0.02
CELL, LINE, EDGE = 8.4, 19, 16  # pixels
COLORS = {1: "#ff7b72", 2: "#56d364", 3: "#e3b341", 6: "#56b6e8"}  # by ANSI color number
# Non-ASCII glyphs may come from a font with a different width, so each run of characters is positioned separately.
RUN = re.compile(r"[!-~]+(?: [!-~]+)*|([^ -~])\1*")


def record_frames(state_dir: Path) -> list[Text]:
    """Run the upgrade and return the screen at regular intervals."""
    seen: list[tuple[float, int]] = []
    with run_in_terminal(UPGRADE.split(), state_dir, columns=COLUMNS, rows=30) as session:
        while session.read():
            seen.append((time.monotonic(), len(session.received)))
        if session.wait_for_exit():
            raise SystemExit(f"the upgrade has failed:\n{session.screen}")
    # Skip partial redraws.
    whole = [frame for frame, after in pairwise(seen) if after[0] - frame[0] > REDRAW_GAP_S] + seen[-1:]
    times = [at_s - whole[0][0] for at_s, _ in whole]
    ends = [whole[bisect_right(times, at * FRAME_S) - 1][1] for at in range(int((times[-1] + END_S) / FRAME_S))]
    prompt = f"\x1b[1m$ shardlift {UPGRADE}\x1b[0m\n"
    return [Text.from_ansi(prompt + "".join(split_screens(session.received[:end])[-1:])) for end in ends]


def render_line(line: Text) -> Iterator[str]:
    column = 0
    for text, style, _ in line.render(Console()):
        attributes = ""
        if style and style.color and style.color.number in COLORS:
            attributes += f' fill="{COLORS[style.color.number]}"'
        attributes += ' class="b"' if style and style.bold else ' class="d"' if style and style.dim else ""
        for run in RUN.finditer(text):
            left = (column + cell_len(text[: run.start()])) * CELL
            width = cell_len(run[0]) * CELL
            position = f'x="{left:.1f}" textLength="{width:.1f}" lengthAdjust="spacingAndGlyphs"'
            yield f"<text {position}{attributes}>{escape(run[0])}</text>"
        column += cell_len(text)


def render_svg(frames: Sequence[Text], still: int) -> str:
    """Render the frames as an animated SVG that stores each distinct line only once."""
    pages = [frame.split("\n") for frame in frames]
    width = round(COLUMNS * CELL) + 2 * EDGE
    height = max(map(len, pages)) * LINE + 2 * EDGE
    lines: dict[str, int] = {}
    strip = []
    for number, page in enumerate(pages):
        drawn = [(at, shape) for at, line in enumerate(page) if (shape := "".join(render_line(line)))]
        uses = (f'<use href="#l{lines.setdefault(shape, len(lines))}" y="{at * LINE}"/>' for at, shape in drawn)
        strip.append(f'<g transform="translate({EDGE} {number * height + EDGE + 14})">{"".join(uses)}</g>\n')
    shapes = "".join(f'<g id="l{number}">{shape}</g>\n' for shape, number in lines.items())
    return f"""<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}">
<title>shardlift {UPGRADE}</title>
<style>
.b {{ font-weight: bold }}
.d {{ opacity: .6 }}
@keyframes film {{ from {{ transform: translateY(0) }} to {{ transform: translateY(-{len(pages) * height}px) }} }}
#film {{ animation: film {len(pages) * FRAME_S}s steps({len(pages)}) infinite }}
@media (prefers-reduced-motion) {{ #film {{ animation: none }} }}
</style>
<defs>
{shapes}</defs>
<rect width="{width}" height="{height}" rx="8" fill="#161b22"/>
<svg width="{width}" height="{height}" fill="#e6edf3" font-size="14"
 font-family="ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace">
<g id="film" transform="translate(0 -{still * height})">
{"".join(strip)}</g>
</svg>
</svg>
"""


def main() -> None:
    os.environ.pop("SHARDLIFT_URL", None)
    with tempfile.TemporaryDirectory() as directory:
        state_dir = Path(directory)
        with run_in_terminal(CREATE.split(), state_dir) as created:
            if created.wait_for_exit():
                raise SystemExit(created.screen)
        with run_in_terminal(["serve", "--port", "0"], state_dir) as server:
            server.wait_for_screen("serving")
            Thread(target=server.wait_for_exit, daemon=True).start()  # its log must not fill the terminal
            frames = record_frames(state_dir)
    still = next((at for at, frame in enumerate(frames) if re.match(STILL, frame.plain, re.DOTALL)), None)
    if still is None:
        screens = "\n\n".join(dict.fromkeys(frame.plain for frame in frames))
        raise SystemExit(f"{screens}\n\nNo frame matches {STILL}.")
    TARGET.write_text(render_svg(frames, still), "utf-8")


if __name__ == "__main__":
    main()
