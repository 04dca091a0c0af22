"""A request that takes minutes, and what each host does for it meanwhile, on stderr."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import nullcontext, suppress

from rich.console import Console
from rich.live import Live
from rich.text import Text

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.output import stderr
from shardlift.errors import ShardliftError
from shardlift.text.printed import printable
from shardlift.text.readable import duration

_LIVE_MAX = 10


def post_watched(client: Client, cluster: str, *path: str, body: Mapping[str, object]) -> Document:
    """Post to the cluster, and return the answer."""
    view = ActivityView(stderr())

    def refresh() -> None:
        with suppress(ShardliftError):  # an older server has no such list
            view.show(client.get("clusters", cluster, "activities")["activities"])

    live = Live(get_renderable=view.render, console=view.console, transient=True)
    with live if view.console.is_terminal else nullcontext():
        answer = client.post_slow("clusters", cluster, *path, body=body, meanwhile=refresh)
        view.end()
    return answer


class ActivityView:
    """One line when a piece of work ends. What runs is below that on a terminal, and elsewhere gets a line, too."""

    def __init__(self, console: Console) -> None:
        self.console = console
        self._begun_s = time.monotonic()
        self._last: list[Document] = []
        self._said: set[tuple[int, bool]] = set()

    def show(self, activities: list[Document]) -> None:
        self._last = activities or self._last  # the list is empty just before the answer arrives
        for number, one in enumerate(activities):
            if (number, one["ended"]) not in self._said and (one["ended"] or not self.console.is_terminal):
                self._said.add((number, one["ended"]))
                self.console.print(Text(_line(one, f": {duration(one['took_s'])}" if one["ended"] else " ...")))

    def end(self) -> None:
        """The answer is there, so all work has ended since the last look."""
        self.show([one | {"ended": True} for one in self._last])

    def render(self) -> Text:
        running = [one for one in self._last if not one["ended"]]
        lines = [_line(one, f" ... {duration(one['took_s'])}") for one in running[:_LIVE_MAX]]
        more = f"{len(running) - len(lines)} more hosts work; " if len(running) > len(lines) else ""
        return Text("\n".join([*lines, f"{more}{duration(time.monotonic() - self._begun_s)} so far"]))


def _line(activity: Document, end: str) -> str:
    return printable(f"the host of {activity['node']} {activity['what']}{end}")
