"""Draw the manual's diagram of shard placement at six points in a simulated upgrade."""

import asyncio
import tempfile
from collections.abc import Iterator
from pathlib import Path

from shardlift.cli.logging_setup import configure_cli_logs, configure_logs
from shardlift.execution.executor import StepEvent
from shardlift.model import CopyState, Strategy, SubStep
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.world import SimWorld
from tests.support.clusters.worlds import NEW, OLD, open_lab
from trials.virtual_time import VirtualLoop

TARGET = Path(__file__).parents[1] / "docs" / "images" / "upgrade.svg"
_LEFT = 290
_NODE = 200
_ROW = 62
_CHIP = 36
_STYLE = (
    "text{font:14px system-ui,sans-serif;fill:#1f2328}.small{font-size:12px;fill:#57606a}"
    ".old{fill:#eef0f3}.new{fill:#d9f2e1}.away{fill:#fff;stroke:#8c959f;stroke-dasharray:5 4}"
    ".primary{fill:#0b5cad}.replica{fill:#fff;stroke:#0b5cad}.chip{font-size:12px;text-anchor:middle;fill:#0b5cad}"
    ".on-primary{fill:#fff}"
)


def render_shard(x: int, y: int, name: str, *, primary: bool) -> str:
    return (
        f'<rect class="{"primary" if primary else "replica"}" x="{x}" y="{y}" width="30" height="20" rx="4"/>'
        f'<text class="chip{" on-primary" * primary}" x="{x + 15}" y="{y + 14}">{name}</text>'
    )


def render_row(world: SimWorld, order: tuple[str, ...], number: int, title: str, detail: str) -> Iterator[str]:
    """Yield the SVG for one row: the nodes in upgrade order, each with its started shard copies."""
    world.advance()
    y = 14 + number * _ROW
    yield f'<text x="16" y="{y + 22}">{title}</text><text class="small" x="16" y="{y + 40}">{detail}</text>'
    for at, name in enumerate(order):
        node, x = world.nodes[name], _LEFT + at * (_NODE + 10)
        kind = "away" if not node.up else "new" if node.version == NEW.version else "old"
        yield f'<rect class="{kind}" x="{x}" y="{y}" width="{_NODE}" height="{_ROW - 10}" rx="6"/>'
        runs = node.version if node.up else "stopped"
        yield f'<text class="small" x="{x + 8}" y="{y + 17}">node {at + 1}: {runs}</text>'
        started = [shard for shard in world.list_node_copies(name) if shard.state is CopyState.STARTED and node.up]
        for position, copy in enumerate(sorted(started, key=lambda shard: (shard.index, shard.shard))):
            label = "S" if copy.index == "single" else "ABC"[copy.shard]
            yield render_shard(x + 8 + position * _CHIP, y + 25, label, primary=copy.primary)


async def draw_diagram(state_dir: Path) -> str:
    async with open_lab(state_dir, indices=1, shards=3) as lab:
        lab.world.create_index(IndexSpec("single", 1, 0))
        await lab.clock.sleep(60)
        order = (await lab.submit_upgrade(Strategy.AUTO)).total
        first, second, third = order
        assert any(copy.index == "single" for copy in lab.world.list_node_copies(third)), (
            "the drawing must match its captions"
        )
        moments = {
            StepEvent("begun", first, SubStep(0)): (
                f"Before: {OLD.version}",
                "A, B and C have a replica, and S has none",
            ),
            StepEvent("begun", first, SubStep(7)): ("Node 1 is down", "replicas take over, and nothing is rebuilt"),
            StepEvent("begun", second, SubStep(0)): ("Node 1 has rejoined", "its copies replay only what they missed"),
            StepEvent("begun", second, SubStep(7)): ("Node 2 is down", "each shard keeps a started copy"),
            StepEvent("begun", third, SubStep(7)): ("Node 3 is down", "the only copy of S was relocated first"),
        }
        rows: list[str] = []

        def capture_row(event: StepEvent) -> None:
            if event in moments:
                rows.append("\n".join(render_row(lab.world, order, len(rows), *moments[event])))

        await lab.run_tasks(capture_row)
        rows.append(
            "\n".join(render_row(lab.world, order, len(rows), f"After: {NEW.version}", "all settings are restored"))
        )
    y = 18 + len(rows) * _ROW
    legend = render_shard(_LEFT, y, "A", primary=True) + render_shard(_LEFT + 110, y, "A", primary=False)
    legend += f'<text class="small" x="{_LEFT + 36}" y="{y + 14}">primary</text>'
    legend += f'<text class="small" x="{_LEFT + 146}" y="{y + 14}">replica</text>'
    width = _LEFT + 3 * (_NODE + 10) + 6
    height = y + 32
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}">'
    head += f"<style>{_STYLE}</style>"
    return "\n".join((head, f'<rect width="{width}" height="{height}" rx="8" fill="#fff"/>', *rows, legend, "</svg>\n"))


def main() -> None:
    configure_logs()
    configure_cli_logs()
    with tempfile.TemporaryDirectory() as state_dir, asyncio.Runner(loop_factory=VirtualLoop) as runner:
        TARGET.write_text(runner.run(draw_diagram(Path(state_dir))), "utf-8")


if __name__ == "__main__":
    main()
