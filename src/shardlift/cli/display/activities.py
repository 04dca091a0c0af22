"""A request that takes minutes, and what each host does for it meanwhile, on stderr."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import nullcontext, suppress

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import stderr
from shardlift.cli.display.screen import Screen, can_redraw, log, row, rows_of, spinner
from shardlift.errors import ShardliftError
from shardlift.text.readable import counted, duration

_LIVE_MAX = 10
_QUIET_S = 1.0  # a quick answer needs no sign of work


def post_watched(client: Client, cluster: str, *path: str, body: Mapping[str, object], task: str = "") -> Document:
    """Post to the cluster, or to this task of it, and return the answer."""
    view = ActivityView(cluster, logs=not can_redraw())
    only_checks = path[-1] == "checks"
    if view.logs and not only_checks:
        log(f"checking {cluster} ...")

    def refresh() -> None:
        with suppress(ShardliftError):  # an older server has no such list
            view.show(client.get("clusters", cluster, "activities")["activities"])

    with nullcontext() if view.logs else Screen(view.draw):
        whose = ("tasks", task) if task else ("clusters", cluster)
        answer = client.post_slow(*whose, *path, body=body, meanwhile=refresh)
    view.end("checked" if only_checks else "prepared")
    return answer


class ActivityView:
    """A terminal shows what runs, and one line stays. `logs`: a line when a piece of work begins, and when it ends."""

    def __init__(self, cluster: str, *, logs: bool) -> None:
        self.logs = logs
        self._cluster = cluster
        self._begun_s = time.monotonic()
        self._last: list[Document] = []
        self._said: set[tuple[int, bool]] = set()

    def show(self, activities: list[Document]) -> None:
        self._last = activities or self._last  # the list is empty just before the answer arrives
        for number, one in enumerate(activities if self.logs else ()):
            if (number, one["ended"]) not in self._said:
                self._said.add((number, one["ended"]))
                took = f": {duration(one['took_s'])}" if one["ended"] else " ..."
                log(f"{one['node']}: {one['what']}{took}")

    def end(self, done: str) -> None:
        """The answer is there, so all work has ended since the last look."""
        self.show([one | {"ended": True} for one in self._last])
        if self._last and not self.logs:
            sheet, hosts = Sheet(stderr()), counted(len({one["node"] for one in self._last}), "host")
            row(sheet, sheet.mark("ok"), "", f"{hosts} {done}", duration(time.monotonic() - self._begun_s), indent=0)
            sheet.print()

    def draw(self, sheet: Sheet) -> None:
        running, took_s = [one for one in self._last if not one["ended"]], time.monotonic() - self._begun_s
        if running or took_s >= _QUIET_S:
            row(sheet, spinner(sheet), "", f"Checking {self._cluster}", duration(took_s), indent=0)
        shown = running[: max(min(_LIVE_MAX, rows_of(sheet) - 2), 0)]
        for one in shown:
            row(sheet, sheet.mark("running"), one["node"], f"{one['what']}", duration(one["took_s"]))
        if more := len(running) - len(shown):
            row(sheet, sheet.mark("running"), "", f"{more} more in progress")
